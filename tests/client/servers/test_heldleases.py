"""What a mount holds after messages of the metaserver that arrived in another order."""

import pytest

from cloudverge_client.servers.heldleases import HeldLeases
from cloudverge_protocol.messages import WHOLE_SPACE

FOLDER, FILE = 1000, 1001


def test_a_file_that_was_given_up_is_not_kept_by_the_answer_to_an_older_recall() -> None:
    leases = HeldLeases()
    leases.told(8, ())
    leases.granted_to_change(FILE, 9)
    leases.recalled(11, (FILE,), may_read=False)
    leases.recalled(10, (FILE,), may_read=True, kept=(FILE,))  # a program is still writing to it
    assert not leases.may_change(FILE)
    assert not leases.may_read(FILE)


@pytest.mark.parametrize(
    "give_back",
    [
        lambda leases: leases.recalled(14, (), may_read=True, unused=(FILE,)),
        lambda leases: leases.released((FILE,), 14),
        lambda leases: leases.rest(14),
    ],
    ids=["with the answer to another recall", "unasked", "with everything"],
)
def test_a_late_grant_does_not_bring_back_a_kept_file_that_was_returned(give_back) -> None:
    leases = HeldLeases()
    leases.told(8, ())
    leases.recalled(10, (FOLDER,), may_read=True, kept=(FILE,))  # the metaserver gives it the version 11
    give_back(leases)
    leases.granted_to_change(FILE, 11)
    assert not leases.may_change(FILE)
    leases.granted_to_change(FILE, 15)
    assert leases.may_change(FILE)


def test_the_right_of_a_guest_to_one_file_ends_with_any_recall_also_one_that_overtakes_it() -> None:
    leases = HeldLeases()
    leases.granted_part(FILE, 9)
    assert (leases.may_read(FILE), leases.may_read(FOLDER), leases.reads) == (True, False, True)
    leases.recalled(10, (WHOLE_SPACE,), may_read=False)
    leases.granted_part(FOLDER, 9)
    assert (leases.may_read(FILE), leases.may_read(FOLDER), leases.reads) == (False, False, False)
