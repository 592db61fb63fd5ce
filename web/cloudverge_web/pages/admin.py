"""The page for administrators: accounts and quotas, invitations, the backup, and the servers with their disks."""

from typing import Any, Final

from fastapi import APIRouter, Request
from starlette.responses import Response

from cloudverge_client.account.answers import NewInvite, UserAccount
from cloudverge_client.account.serverapi import People
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_client.words.protection import backup_state, disk_warning
from cloudverge_client.words.units import parse_size, quota_in_words, seconds_of
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.refusals import SignInStep, step_after
from cloudverge_web.pages.forms import Form, form_of, outdated
from cloudverge_web.pages.rendering import Pages, note_for
from cloudverge_web.views import time_of
from cloudverge_web.visits import Visit, own_address, visit_of

CHANGES: Final[dict[str, dict[str, object]]] = {
    "disable": {"disabled": True},
    "enable": {"disabled": False},
    "promote": {"admin": True},
    "demote": {"admin": False},
}


def make_admin_routes(pages: Pages) -> APIRouter:
    """Routes for administrators. auth refuses the requests of others, too."""
    router = APIRouter()

    async def page(visit: Visit, invitation: str = "", message: str = "", note: str = "") -> Response:
        people = visit.device.people
        teams = [each for each in await people.spaces() if each.kind == "team" and each.role == "owner"]
        return await pages.page(
            visit, "admin.html", users=[_shown(each) for each in await people.users()],
            invites=[each for each in await people.invites() if each.state == "open"],
            sign_up=(await people.policy()).sign_up, cluster=await _cluster(visit),
            factors=await people.factor_policy(),
            invitation=invitation, message=message,
            note=note, own_name=visit.who.user, teams=teams,
        )  # fmt: skip

    @router.get("/admin")
    async def look(request: Request) -> Response:
        """Everything on one page."""
        return await page(visit_of(request))

    @router.post("/admin")
    async def change(request: Request) -> Response:
        """Do what one of the forms asks for."""
        visit, form = visit_of(request), await form_of(request)
        try:
            if form.text("do") == "ask-delete":
                plan = await visit.device.people.deletion_of(form.text("user"))
                return await pages.page(visit, "deleteuser.html", name=form.text("user"), plan=plan)
            made = await _change(visit.device.people, form)
        except CloudVergeError as error:
            if step_after(error) is SignInStep.PROOF:
                raise
            return await page(visit, message=error.message)
        return await page(
            visit,
            invitation=f"{own_address(request)}/sign-up?invite={made.invite}" if made else "",
            note=note_for("user", form.text("do")),
        )

    return router


async def _change(people: People, form: Form) -> NewInvite | None:
    do, user = form.text("do"), form.text("user")
    if do in CHANGES:
        await people.change_user(user, CHANGES[do])
    elif do == "quota":
        await people.change_user(user, {"quota_bytes": parse_size(form.text("size"), needs_unit=True)})
    elif do == "create":
        await people.create_user(user, form.text("password"))
    elif do == "delete":
        await people.delete_user(user)
    elif do == "restore":
        await people.restore_user(user)
    elif do == "password":
        await people.reset_password(user, form.text("password"))
    elif do == "reset-factors":
        await people.reset_factors(user)
    elif do == "factors":
        await people.require_factors(form.text("factor") == "required")
    elif do == "sign-up":
        await people.set_policy(form.text("policy"))
    elif do == "invite":
        team = {"space": form.number("team")} if form.number("team") else {}
        return await people.invite({"admin": bool(form.text("admin")), **team})
    elif do == "revoke":
        await people.revoke_invite(form.number("invite"))
    else:
        raise outdated()
    return None


def _shown(account: UserAccount) -> dict[str, Any]:
    return {
        "name": account.user,
        "admin": account.admin,
        "disabled": account.disabled,
        "quota": quota_in_words(account.quota_bytes, account.quota_inodes),
        "spaces": account.spaces,
        "restorable_until": time_of(seconds_of(account.restorable_until) or 0)
        if account.restorable_until
        else "",
    }


async def _cluster(visit: Visit) -> dict[str, Any]:
    """The servers, and the state of the copies and of the backup. Empty if the metaserver does not answer."""
    try:
        place = (await visit.places())[0][0]
        found = await visit.device.people.cluster(await visit.device.people.ticket(place.space))
    except (CloudVergeError, IndexError):
        return {}
    servers = [
        {
            "name": f"{each['host']}:{each['frame_port']}",
            "state": each["state"],
            "free": size_in_words(each["free_bytes"]),
            "size": size_in_words(each["capacity_bytes"]),
            "share": round(100 - 100 * each["free_bytes"] / max(1, each["capacity_bytes"])),
        }
        for each in found["servers"]
        if not each.get("bucket")  # a gateway has no disk
    ]
    missing = size_in_words(found["missing_bytes"]) if found["incomplete_chunks"] else ""
    return {
        "servers": servers,
        "lost": found["unavailable_chunks"],
        "missing": missing,
        "backup": backup_state(found),
        "disks": ": ".join(disk_warning(found)),
    }
