"""The rules of links that depend on the time or on the visitor's address."""

from http.cookies import SimpleCookie

import pytest

from cloudverge_wire.httpranges import Part
from cloudverge_wire.linkcookie import LIFE_S, LinkCookies
from cloudverge_wire.linkrules import BEGUN_MAX, COOKIE, RESUMED_WITHIN_S, Downloads, Passwords, Visitor

ANN, REST = Visitor("s" * 43, "", "here"), Part(206, 5, 9)


def test_only_the_same_address_resumes_the_same_version_and_only_for_a_while():
    downloads = Downloads()
    downloads.counted(ANN, b"a", "1", 0)
    same = {"visitor": ANN, "path": b"a", "version": "1", "part": REST, "now_s": RESUMED_WITHIN_S - 1}
    assert downloads.resumes(**same)
    for other in (
        {"visitor": ANN._replace(address="there")},
        {"visitor": ANN._replace(secret="t" * 43)},
        {"path": b"b"},
        {"version": "2"},
        {"part": Part(206, 0, 9)},
        {"now_s": RESUMED_WITHIN_S},
    ):
        assert not downloads.resumes(**same | other), other


def test_of_too_many_downloads_the_oldest_is_forgotten():
    downloads = Downloads()
    for number in range(BEGUN_MAX + 1):
        downloads.counted(ANN, b"%d" % number, "1", 0)
    assert [downloads.resumes(ANN, path, "1", REST, 0) for path in (b"0", b"1")] == [False, True]


@pytest.mark.parametrize(("is_for_contents", "life_s"), [(False, LIFE_S), (True, RESUMED_WITHIN_S)])
def test_the_cookie_of_a_download_outlasts_that_of_its_page(is_for_contents, life_s):
    passwords = Passwords(LinkCookies(bytes(32)), is_secure=True)
    visitor = passwords.visitor(ANN.secret, "", {}, "", b"password=ol%C3%A9", 0)
    header = passwords.cookie(visitor, "/l/x", 0, is_for_contents=is_for_contents)["set-cookie"]
    cookie = SimpleCookie(header)[COOKIE]
    later = [passwords.visitor(ANN.secret, "", {}, cookie.value, b"", at_s) for at_s in (life_s - 1, life_s)]
    assert [each.password for each in later] == ["olé", ""]
    assert cookie["secure"]
