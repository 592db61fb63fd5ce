"""What a mount holds after messages of the metaserver that arrived in another order."""

from cloudverge_client.servers.heldleases import HeldLeases

FILE = 1001


def test_a_file_that_was_given_up_is_not_kept_by_the_answer_to_an_older_recall() -> None:
    leases = HeldLeases()
    leases.told(8, ())
    leases.granted_to_change(FILE, 9)
    leases.recalled(11, (FILE,), may_read=False)
    leases.recalled(10, (FILE,), may_read=True, kept=(FILE,))  # a program is still writing to it
    assert not leases.may_change(FILE)
    assert not leases.may_read(FILE)
