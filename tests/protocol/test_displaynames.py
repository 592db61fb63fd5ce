"""The one rule for display names, which notices, Activity, link pages and the lists of shares follow."""

import pytest

from cloudverge_protocol.displaynames import person
from cloudverge_wire.linkrules import sender_of


@pytest.mark.parametrize("name", ["Ann (ann)", "Ann \uff08ann\uff09", "Ann\u2800\u2800", "\u3164", "eve", ""])
def test_a_display_name_with_brackets_or_blanks_is_left_out(name):
    assert person("eve", name) == sender_of("eve", name) == "eve"


@pytest.mark.parametrize("name", ["ann", "I am ann", "a\u200bnn"])
def test_a_display_name_with_a_known_user_name_is_left_out(name):
    assert person("eve", name, {"ann"}) == "eve"


@pytest.mark.parametrize("name", ["Ann Müller-O'Neil", "山田 太郎", "علی\u200cرضا"])
def test_an_ordinary_display_name_stands_before_the_user_name(name):
    assert person("eve", name, {"ann"}) == sender_of("eve", name) == f"{name} (eve)"
