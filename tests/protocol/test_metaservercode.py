"""Only who has the secrets of a metaserver can make a code for them."""

import pytest

from cloudverge_protocol.metaservercode import VALID_S, is_valid, new_code

CODE = new_code("dsn", "token", "ab12", 1000.0)


def test_a_code_lasts_half_an_hour():
    assert is_valid(CODE, "dsn", "token", 999.0 + VALID_S)
    assert not is_valid(CODE, "dsn", "token", 1000.0 + VALID_S)


@pytest.mark.parametrize(
    "code", [new_code("guess", "token", "ab12", 1000.0), f"f{CODE}", "", "..", "\udce9.\xe9.\xe9"]
)
def test_the_join_token_alone_or_a_changed_code_is_not_enough(code):
    assert not is_valid(code, "dsn", "token", 1000.0)
