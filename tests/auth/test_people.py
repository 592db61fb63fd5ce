"""Display names, the last sign-in, and common passwords."""

import subprocess
import sys

import pytest

from cloudverge_auth.commonpasswords import is_common, read_list
from tests.auth.conftest import CHEAP, PASSWORD

SAME_LIST = """
import sys
from cloudverge_auth.commonpasswords import read_list
listed = read_list()
assert "zxcvbn" not in sys.modules
from zxcvbn.frequency_lists import FREQUENCY_LISTS
assert listed.split(",")[1:-1] == FREQUENCY_LISTS["passwords"]
"""


def test_the_list_is_that_of_the_library_which_is_not_imported():
    subprocess.run([sys.executable, "-c", SAME_LIST], check=True, timeout=60)


def test_common_passwords_are_recognized_in_their_usual_disguises():
    listed = read_list()
    common = ["password", "Password1!", "Summer2024", "12345678", "87654321", "ä" * 8, " " * 8, "ann.miller1"]
    others = [PASSWORD, "a new password", "83920174", "12345678,qwerty", "kX9f2mQz"]
    assert [each for each in common + others if is_common(each, "ann.miller", listed)] == common


@pytest.mark.anyio
async def test_a_common_password_cannot_be_set_but_an_existing_one_signs_in(auth):
    ann = await auth.sign_up()
    await auth.make_admin(ann)
    for answer in (
        await auth.post("/v1/signup", user="bob", password="password"),
        await ann.ask("POST", "/v1/admin/users", user="bob", password="password"),
        await ann.ask("POST", "/v1/password", old=PASSWORD, new="password"),
        await ann.ask("PUT", "/v1/admin/users/ann/password", new="password"),
    ):
        assert (answer.status_code, "too common" in answer.text) == (400, True)
    outdated = type(CHEAP)(time_cost=2, memory_cost=8, parallelism=1)
    await auth.sql("update users set password_hash = $1", outdated.hash("password"))
    await auth.log_in(password="password")


@pytest.mark.anyio
async def test_administrators_see_display_names_and_who_has_never_signed_in(auth):
    ann = await auth.sign_up()
    await auth.make_admin(ann)
    await ann.do("PATCH", "/v1/whoami", display_name="  Ann\u202e  Müller ")
    assert (await ann.ask("PATCH", "/v1/whoami", display_name="a\nb")).status_code == 400
    await auth.post("/v1/signup", user="bob", password=PASSWORD, display_name="Bob")
    await ann.do("POST", "/v1/admin/users", user="carol", password=PASSWORD)
    listed = [(each["display_name"], bool(each["signed_in_at"])) for each in await ann.get("/v1/admin/users")]
    assert listed == [("Ann Müller", True), ("Bob", True), ("", False)]
