"""What a device has added or shared, for the command and the page that revoke it. Pure."""

from typing import Final

from cloudverge_client.account.answers import Addition, Additions

NOT_ENDED: Final = (
    "ask an owner of these spaces, or restore them if they are deleted, and try again. If the thief is the only "
    "owner, an administrator can take over that account with cv admin user passwd"
)


def addition_in_words(each: Addition) -> str:
    """Such as ``grant 7: bob may change ann:/photos``."""
    place, right = (
        f"{each.space_name}:/{each.path.lstrip('/')}",
        "change" if each.role == "editor" else "read",
    )
    match each.kind:
        case "device":
            return f"device {each.id}: {each.name}"
        case "sign-in":
            return f"another sign-in under the name of this device, {each.name}"
        case "grant" | "token":
            return f"{each.kind} {each.id}: {each.name or 'a machine'} may {right} {place}"
        case "link":
            return f"link {each.id}: {place} is public"
        case "member" | "group":
            before = f", and was {each.before} before" if each.before else ""
            return f"{each.kind}: {each.name} is {each.role} of {each.space_name}{before}"
        case "email":
            return f"e-mail address: {each.name} can reset your password"
        case "invitation":
            return f"invitation {each.id}: for a new {each.role or 'user'}"
    role, space = each.role and f" as {each.role}", each.space_name and f" in {each.space_name}"
    return f"other change: {each.name}{role}{space}"


def advice_about(found: Additions) -> list[str]:
    """What the user must still look at."""
    advice = []
    if len(found.endable) < len(found.additions):
        advice.append(
            "The other changes are not undone. If one was not yours, undo it yourself, such as with "
            "cv member remove, cv space restore or cv admin user disable."
        )
    return advice + ([] if found.is_complete else ["Only the newest 1,000 of each kind are listed."])
