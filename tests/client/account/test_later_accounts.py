"""A mount tells its user from a later account of the same name."""

import base64
import json

import httpx
import pytest

from cloudverge_client.account.authserver import AuthClient
from cloudverge_client.account.credentials import CredentialFile, Credentials
from cloudverge_client.account.identity import Identity
from cloudverge_client.space.cachefolder import Home, folder_names
from cloudverge_protocol.errors import Denied
from tests.fixtures.otherversion import of_our_version

CLUSTER = "0123456789abcdef"


def identity_with(tmp_path, *accounts):
    """An identity whose tickets name these accounts, one after the other."""
    names = iter(accounts)

    def answer(request):
        if request.url.path == "/v1/refresh":
            tokens = {"access_token": "a", "access_expires_s": 900, "refresh_token": "r", "cluster": CLUSTER}
            return httpx.Response(200, json=tokens)
        claims = base64.urlsafe_b64encode(json.dumps({"name": next(names)}).encode()).decode()
        return httpx.Response(
            200, json={"ticket": f"h.{claims}.s", "expires_s": 60, "space": 7, "role": "editor"}
        )

    file = CredentialFile(tmp_path / "user.json")
    file.save(Credentials(CLUSTER, "bob", refresh_token="r"))
    auth = AuthClient("http://auth", transport=of_our_version(answer))
    return Identity(auth, file, cluster=CLUSTER, user="bob", device="laptop")


@pytest.mark.trio
async def test_a_running_mount_does_not_go_on_with_the_sign_in_of_a_later_account(tmp_path):
    identity = identity_with(tmp_path, "bob", "bob~9")
    await identity.ticket()
    identity.renew()
    with pytest.raises(Denied, match="bob is another user now"):
        await identity.ticket()


@pytest.mark.trio
@pytest.mark.parametrize(("told", "account"), [("bob", "bob"), ("bob~9", "bob~9"), ("../x~9", "bob")])
async def test_the_account_comes_from_the_ticket_and_is_never_a_path(tmp_path, told, account):
    identity = identity_with(tmp_path, told)
    await identity.ticket()
    assert (identity.user, identity.account) == ("bob", account)


def test_a_later_account_takes_no_folder_of_the_earlier_one():
    old, new = Home("abc", 7, "bob"), Home("abc", 7, "bob~9")
    assert not {*folder_names(old, owned=True)} & {*folder_names(new, owned=True)}
    assert not new.may_own(f"{old}\n")
    assert not new.may_own("abc 7\n")
    assert new.may_own(f"{new}\n")
