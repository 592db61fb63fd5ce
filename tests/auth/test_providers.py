"""Single sign-on with mocks of what Google, Entra ID, Keycloak, Authentik and Authelia do in their own ways."""

from unittest import mock

import pytest

from cloudverge_auth import ssorefresh
from tests.auth.conftest import User
from tests.auth.test_sso import PAGE, Company
from tests.fixtures.mockprovider import SECRET, MockProvider, serving

pytestmark = pytest.mark.anyio
UNKNOWN = {
    "too many groups": ({"_claim_names": {"groups": "src1"}, "name": "ann"}, {"name": "ann"}),  # Entra ID
    "no details": ({"preferred_username": "ann"}, {"rat": 1}),  # Authelia without its directory
}


@pytest.fixture
async def company(start_auth, monkeypatch):
    monkeypatch.setattr(ssorefresh, "LOOK_EVERY_S", 3600.0)
    monkeypatch.setattr("cloudverge_auth.oidc.WITHIN_S", 30.0)
    auth = await start_auth(web_url=PAGE)
    with serving(MockProvider()) as provider:
        made = Company(auth, await auth.sign_up("boss"), provider)
        await auth.make_admin(made.boss)
        yield made


async def use(company, **settings):
    answer = await company.set_provider(**{"secret": SECRET} | settings)
    assert answer.status_code == 200, answer.text
    return " ".join(answer.json()["warnings"])


async def signed_in(company, subject="1"):
    answer = await company.attempt(subject)
    assert answer.status_code == 200, answer.text
    return User(company.auth.http, answer.json(), answer.json()["user"])


async def a_week_passes(company):
    await company.auth.sql("update sso_accounts set confirmed_at = confirmed_at - interval '8 days'")
    await company.an_hour_passes()


async def in_a_team(company, **settings):
    await use(company, **settings)
    space = await company.boss.team()
    await company.boss.do("PUT", f"/v1/spaces/{space}/groups", group="staff", role="editor")
    company.provider.in_token = {"groups": ["staff"]}
    return await signed_in(company), space


async def test_google_keeps_the_users_of_a_domain_and_admits_no_others(company, monkeypatch):
    monkeypatch.setattr("cloudverge_auth.oidc.GOOGLE", "127.0.0.1")
    google = company.provider
    google.metadata = {"scopes_supported": ["openid", "email", "profile"]}
    google.gives_refresh_token = lambda asked: (
        (asked.get("access_type"), asked.get("prompt")) == ("offline", "consent")
    )
    assert "every Google account" in await use(company, allowed=[])
    warnings = await use(company, allowed=[], domains=["example.org"])
    assert "counts as recent" in warnings
    assert "every Google account" not in warnings
    google.in_token = {"hd": "example.org", "iss": "127.0.0.1"}
    ann = await signed_in(company)
    await a_week_passes(company)
    assert await ann.is_in()
    for google.in_token in ({"email": "eve@example.org", "email_verified": True}, {"hd": "example.org.evil"}):
        assert "no allowed domain" in (await company.attempt("2")).text
    await company.an_hour_passes()
    assert not await ann.is_in()


async def test_entra_gets_no_prompt_for_consent_and_its_secret_is_not_called_checked(company):
    entra = company.provider
    entra.metadata["msgraph_host"], entra.checks_the_code_first = "graph.invalid", True
    assert "only at a real sign-in" in await use(company, secret="wrong")
    await in_a_team(company)
    assert "prompt" not in entra.asked


@pytest.mark.parametrize("cause", UNKNOWN)
async def test_unknown_groups_end_nothing_for_a_week_and_grant_nothing(company, cause):
    ann, space = await in_a_team(company)
    company.provider.in_token, company.provider.in_userinfo = UNKNOWN[cause]
    await company.an_hour_passes()
    assert cause in (await company.boss.get("/v1/admin/sso"))["accounts"][0]["trouble"]
    assert cause in (await company.attempt("newcomer")).json()["message"]
    await company.auth.sql("update sso_accounts set confirmed_at = confirmed_at - interval '8 days'")
    assert await (await signed_in(company)).is_in()
    assert await company.members(space) == {"ann": ("editor", "staff")}
    await company.an_hour_passes()
    assert not await ann.is_in(), "a sign-in with unknown groups is no confirmation"
    assert (await company.attempt("1")).status_code == 403


@pytest.mark.parametrize("cause", UNKNOWN)
async def test_where_everyone_is_allowed_unknown_groups_cost_only_their_rights(company, cause):
    ann, space = await in_a_team(company, allowed=[])
    company.provider.in_token, company.provider.in_userinfo = UNKNOWN[cause]
    await a_week_passes(company)
    await signed_in(company)
    await a_week_passes(company)
    assert (await ann.is_in(), await company.members(space)) == (True, {})


async def test_a_complete_answer_without_the_claim_means_no_groups(company):
    ann, space = await in_a_team(company)
    company.provider.in_token = {}
    await company.an_hour_passes()
    assert (await ann.is_in(), await company.members(space)) == (False, {})


async def test_a_failed_refresh_is_repeated_before_a_token_of_authelia_expires(company):
    await in_a_team(company)
    for company.provider.is_away in (True, False):
        await company.an_hour_passes()
        is_soon = await company.auth.sql(
            "select due_at < cluster_time() + interval '5 min' from sso_accounts"
        )
        assert is_soon == company.provider.is_away


async def test_scopes_that_keycloak_lists_for_other_clients_can_be_left_out(company):
    await in_a_team(company, only_scopes=["profile"], scopes=["roles"])
    assert company.provider.asked["scope"] == "openid profile roles"


async def test_the_log_shows_the_paths_that_keycloak_sends_as_groups(company):
    await use(company)
    company.provider.in_token = {"groups": ["/staff"]}
    with mock.patch("cloudverge_auth.sso.log") as log:
        assert (await company.attempt("1")).status_code == 403
    assert log.warning.call_args.kwargs["groups"] == ("/staff",)


async def test_authentik_without_a_signing_key_is_refused_with_the_remedy(company):
    company.provider.metadata["id_token_signing_alg_values_supported"], company.provider.keys = ["HS256"], {}
    assert "choose a signing key" in (await company.set_provider(secret=SECRET)).text
