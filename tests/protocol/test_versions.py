"""How a caller judges the protocol version in an HTTP answer."""

import pytest

from cloudverge_protocol.errors import Code, Unavailable, make_error
from cloudverge_protocol.ids import PROTOCOL_VERSION
from cloudverge_protocol.versions import HEADER, HEADERS, check_answer
from cloudverge_wire.migrate import load_migrations

JSON = {"content-type": "application/json"}


@pytest.mark.parametrize(
    ("named", "side"),
    [
        ({}, "that server"),
        ({HEADER: "²"}, "that server"),
        ({HEADER: f"{PROTOCOL_VERSION + 1}"}, "this machine"),
    ],
)
def test_an_answer_of_another_version_names_the_side_to_upgrade(named, side):
    check_answer("auth", JSON | dict(HEADERS))
    with pytest.raises(Unavailable, match=f"auth speaks protocol version .*upgrade CloudVerge on {side}"):
        check_answer("auth", JSON | named)


def test_the_page_of_a_proxy_is_not_taken_for_an_older_server():
    assert check_answer("auth", {"content-type": "text/html"}) is None


def test_a_refusal_of_the_version_counts_as_an_absent_server():
    assert isinstance(make_error(Code.VERSION), Unavailable)


def test_the_protocol_version_has_a_migration_that_keeps_older_metaservers_out():
    names = [each.name for each in load_migrations("cloudverge_metaserver")]
    assert any(name.endswith(f"_protocol_{PROTOCOL_VERSION}.sql") for name in names)
