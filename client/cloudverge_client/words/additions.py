"""Describes what a device has added or shared, for the command and the web page that revoke the device. Pure."""

from typing import Final

from cloudverge_client.account.answers import Addition, Additions
from cloudverge_protocol.translation import N_, _

NOT_ENDED: Final = N_(
    "ask an owner of these spaces, or restore them if they are deleted, and try again. If the thief is the only "
    "owner, an administrator can take over that account with cv admin user passwd"
)
_KINDS: Final = {"grant": N_("grant"), "token": N_("token"), "member": N_("member"), "group": N_("group")}


def addition_in_words(each: Addition) -> str:
    """One line about something that the device has added, such as ``grant 7: bob may change ann:/photos``."""
    place = f"{each.space_name}:/{each.path.lstrip('/')}"
    told = {"id": each.id, "name": each.name, "place": place, "space": each.space_name}
    told |= {"kind": _(_KINDS.get(each.kind, "")), "role": _(each.role)}
    match each.kind:
        case "device":
            return _("device %(id)s: %(name)s", **told)
        case "sign-in":
            return _("another sign-in under the name of this device, %(name)s", **told)
        case "grant" | "token":
            told["name"] = each.name or _("a machine")
            if each.role == "editor":
                return _("%(kind)s %(id)s: %(name)s may change %(place)s", **told)
            return _("%(kind)s %(id)s: %(name)s may read %(place)s", **told)
        case "link":
            return _("link %(id)s: %(place)s is public", **told)
        case "member" | "group" if each.before:
            told["before"] = _(each.before)
            return _("%(kind)s: %(name)s is %(role)s of %(space)s, and was %(before)s before", **told)
        case "member" | "group":
            return _("%(kind)s: %(name)s is %(role)s of %(space)s", **told)
        case "email":
            return _("e-mail address: %(name)s can reset your password", **told)
        case "invitation":
            return _("invitation %(id)s: for a new %(role)s", id=each.id, role=_(each.role) or _("user"))
    role, space = each.role and f" as {each.role}", each.space_name and f" in {each.space_name}"
    return _("other change: %(what)s", what=f"{each.name}{role}{space}")


def advice_about(found: Additions) -> list[str]:
    """Advice on what the user must check by hand: changes that revoking does not undo, and incomplete lists."""
    advice = []
    if len(found.endable) < len(found.additions):
        advice.append(
            _(
                "The other changes are not undone. If one was not yours, undo it yourself, such as with "
                "cv member remove, cv space restore or cv admin user disable."
            )
        )
    return advice + ([] if found.is_complete else [_("Only the newest 1,000 of each kind are listed.")])
