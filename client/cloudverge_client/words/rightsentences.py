"""A sentence for each entry in the logs of auth: those about the rights in a space, and that about accounts. Pure.

The stored entries cannot be reworded, because hashes cover them. So this module reads the forms that auth writes.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from cloudverge_client.account.answers import LogEntry, Person
from cloudverge_client.words.pendingwork import size_in_words
from cloudverge_client.words.reach import UPLOADS
from cloudverge_client.words.units import seconds_of
from cloudverge_protocol.displaynames import may_show

_TERMS: Final = r"(read only|read and write)(.*)"
_GIVEN: Final = rf"\d+: (?P<path>.*) to (?P<user>the team .*|\S+), {_TERMS}"
_FOR_UPLOADS: Final = rf"\d+: (?P<path>.*) for {UPLOADS}, {_TERMS}"
_FOR_MACHINE: Final = rf"\d+: (?P<path>.*) for (.*), {_TERMS}"
_LINKED: Final = rf"\d+: (?P<path>.*), {_TERMS}"
_DOWNLOADS: Final = re.compile(r"(?<=[,:] )(\d+ downloads?)$")  # a limit, not a count
_UNTIL: Final = re.compile(r" until (\d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC)(, (?!read )[\w ]+)*$")
_REPLACES: Final = re.compile(r", in place of \d+$")
_FROM_TO: Final = r"(?P<user>\S+) to (?P<heir>\S+)"
_MEMBER: Final = r"(?P<user>[^\s,]*)(.*)"
_ALL: Final = "(.*)"

# For each action, the forms of its detail with their words. The first form that fits counts.
_FORMS: Final[dict[str, dict[str, str]]] = {
    "grant.give": {
        _GIVEN: "shared {0} with {1} ({2}{3})",
        r"\d+: (.*) to (?P<user>the team .*|\S+)": "shared {0} with {1}",
    },
    "grant.change": {r"\d+: (.*)": "changed a share: {0}"},
    "grant.end": {
        r"[\d, ]+: all of a revoked device": "ended the shares and links that a signed-out device had made",
        r"\d+: (?P<path>.*)": "ended a share of {0}",
    },
    "grant.transfer": {_FROM_TO: "handed the shares and links of {0} over to {1}"},
    "token.make": {
        _FOR_UPLOADS: "made a link for uploads to {0}{2}",
        _FOR_MACHINE: "made the machine token {1} for {0} ({2}{3})",
    },
    "token.change": {r"\d+: (.*)": "changed a link for uploads or a machine token: {0}"},
    "token.end": {r"\d+: (?P<path>.*)": "ended a link for uploads or a machine token for {0}"},
    "link.make": {_LINKED: "made a public link to {0}{2}"},
    "link.change": {r"\d+: (.*)": "changed a public link: {0}"},
    "link.end": {r"\d+: (?P<path>.*)": "ended a public link to {0}"},
    "member.add": {
        r"\S+ as (\w+), by invitation \d+": "joined as {0}, by invitation",
        _MEMBER: "added {0}{1}",
    },
    "member.accept": {_ALL: "agreed to be an owner"},
    "member.role": {_MEMBER: "changed the role of {0}{1}"},
    "member.remove": {_MEMBER: "removed the member {0}{1}"},
    "group.set": {_ALL: "added the group {0}"},
    "group.remove": {_ALL: "removed the group {0}"},
    "space.create": {_ALL: "created the space {0}"},
    "space.delete": {_ALL: "deleted the space {0}"},
    "space.restore": {_ALL: "restored the space {0}"},
    "space.purge": {_ALL: "deleted the space for good"},
    "space.owner": {r"counts for (?P<user>\S+) now": "moved the space to the quota of {0}"},
    "space.transfer": {_FROM_TO: "handed the space over from {0} to {1}"},
    "user.create": {_ALL: "created the account {0}"},
    "user.delete": {_ALL: "deleted the account {0}"},
    "user.restore": {_ALL: "restored the account {0}"},
    "user.purge": {_ALL: "deleted the account {0} for good"},
    "user.name": {
        r"(\S+): ": "removed the display name of {0}",
        r"(\S+): (.*)": "set the display name of {0} to {1}",
    },
    "user.transfer": {_FROM_TO: "handed the files of {0} over to {1}"},
    "admin.claim": {_ALL: "became an administrator, by invitation"},
    "invite.make": {r"(\d+): (.*)": "made invitation {0} {1}"},
    "invite.revoke": {_ALL: "revoked invitation {0}"},
    "password.change": {_ALL: "chose a new password"},
    "password.reset": {_ALL: "reset the password of {0}"},
    "password.recover": {_ALL: "chose a new password through a mailed link"},
    "email.set": {_ALL: "entered a new email address"},
    "email.confirm": {_ALL: "confirmed an email address"},
    "email.remove": {_ALL: "removed an email address"},
    "mail.set": {_ALL: "set up mail through {0}"},
    "mail.off": {_ALL: "turned mail off"},
    "device.add": {_ALL: "signed in on the new device {0}"},
    "device.signin": {_ALL: "signed in on {0}"},
    "device.leave": {_ALL: "signed out on {0}"},
    "device.revoke": {_ALL: "revoked the device {0}"},
    "signin.end-others": {_ALL: "signed out on all other devices"},
    "signin.reuse": {_ALL: "was signed out, because {0}"},
    "factor.add": {_ALL: "added {0} as a second factor"},
    "factor.remove": {_ALL: "removed {0} as a second factor"},
    "factor.codes": {_ALL: "made new recovery codes"},
    "factor.recover": {r".*; (\d+) are left": "used a recovery code, and has {0} left"},
    "factor.reset": {_ALL: "removed the second factors of {0}"},
    "policy.factor": {"required": "required a second factor of all users", _ALL: "made second factors {0}"},
    "policy.sign_up": {"open": "opened sign-up to everyone", _ALL: "set sign-up to '{0}'"},
    "policy.directory": {
        "open": "opened the list of people to all users",
        "closed": "closed the list of people",
    },
    "keys.rotate": {_ALL: "rotated the signing key; the new one is {0}"},
    "keys.replace": {_ALL: "replaced the signing key at once; the new one is {0}"},
    "sso.set": {_ALL: "set up single sign-on with {0}"},
    "sso.off": {_ALL: "turned single sign-on off"},
    "sso.link": {_ALL: "turned on single sign-on for {0}"},
    "sso.suspend": {_ALL: "suspended the account {0}"},
}
_SUBJECTS: Final = {
    "grant.give": {_GIVEN: "the share of {0} with {1}"},
    "token.make": {
        _FOR_UPLOADS: "the link for uploads to {0}",
        _FOR_MACHINE: "the machine token {1} for {0}",
    },
    "link.make": {_LINKED: "the public link to {0}"},
}
_SETTINGS: Final = {
    "disabled true": "disabled the account {}",
    "disabled false": "enabled the account {}",
    "admin true": "made {} an administrator",
    "admin false": "made {} an ordinary user",
    "quota_bytes 0": "removed the quota of {}",
    "quota_inodes 0": "removed the limit on the number of files of {}",
}


class Naming(NamedTuple):
    """What the reader calls the people in a log, by their user names, and whether its space is a team."""

    people: Mapping[str, Person] = {}
    is_team: bool = False

    @property
    def space(self) -> str:
        """The words for the space."""
        return "the team" if self.is_team else "the space"

    def person(self, user: str, entry: LogEntry) -> str:
        """The words for a user. An entry that is older than the account is about a deleted user with that name."""
        found = self.people.get(user)
        return (
            f"{found.display_name} ({user})" if found and found.since <= (seconds_of(entry.at) or 0) else user
        )


AS_LOGGED: Final = Naming()


def people_named(known: Iterable[Person]) -> dict[str, Person]:
    """Those with a display name, by user name. One that seems to give a user name itself is left out."""
    names = {each.user: each for each in known}
    return {user: each for user, each in names.items() if may_show(each.display_name, names)}


def until_in(entry: LogEntry) -> str:
    """The end that an entry gives to a share or a link, as its sentence has it; else empty."""
    found = _UNTIL.search(str(entry.detail))
    return found[1] if found and entry.action.endswith((".give", ".make", ".change")) else ""


def subjects_in(entries: Iterable[LogEntry], naming: Naming) -> dict[str, str]:
    """Words for the shares and links that these entries made, by their numbers. Later entries have only the number."""
    return {
        str(each.detail).partition(":")[0]: words
        for each in entries
        if (words := _filled(_SUBJECTS.get(each.action, {}), each, naming))
    }


def sentence_of(
    entry: LogEntry, subjects: Mapping[str, str] | None = None, naming: Naming = AS_LOGGED
) -> str:
    """Who did what. An action of a newer server is shown as it is."""
    detail = str(entry.detail)
    first, _, rest = detail.partition(": ")
    subject = (subjects or {}).get(first)
    match entry.action.split("."):
        case ["grant" | "token" | "link", "end"] if subject:
            words = f"ended {subject}"
        case ["grant" | "token", "give" | "make"] if _REPLACES.search(detail):
            plain = replace(entry, detail=_REPLACES.sub("", detail))
            words = f"{_filled(_FORMS.get(entry.action, {}), plain, naming)}, in place of an earlier "
            words += "share" if entry.action == "grant.give" else "one"
        case ["grant" | "link", "change"] if rest == "another file or folder":
            words = f"changed {subject or 'a share or a link'}: it now leads to a restored or different item"
        case ["grant" | "token" | "link", "change"] if subject:
            words = f"changed {subject}: {rest}"
        case ["user", "change"]:
            words = " and ".join(_setting(each, first) for each in rest.split(", "))
        case ["space", "quota"]:
            words = " and ".join(_setting(each, naming.space) for each in detail.split(", "))
        case ["member", "remove"] if detail == entry.user:
            words = f"left {naming.space}"
        case _:
            words = (
                _filled(_FORMS.get(entry.action, {}), entry, naming)
                or f"made a change ({entry.action}): {detail}"
            )
    if entry.action in ("link.make", "link.change"):
        words = _DOWNLOADS.sub(r"for at most \1", words)
    return f"{naming.person(entry.user, entry) or 'The server'} {words.removesuffix(': ')}."


def _filled(forms: Mapping[str, str], entry: LogEntry, naming: Naming) -> str:
    for form, words in forms.items():
        if found := re.fullmatch(form, str(entry.detail), re.DOTALL):
            parts = list(found.groups())
            if "path" in found.groupdict():
                parts[0] = found["path"].strip("/") or (
                    "all files of the team" if naming.is_team else "the whole space"
                )
            for name in found.groupdict().keys() - {"path"}:
                parts[found.re.groupindex[name] - 1] = naming.person(found[name], entry)
            return words.replace("the space", naming.space).format(*parts)
    return ""


def _setting(text: str, whose: str) -> str:
    name, _, value = text.partition(" ")
    if text in _SETTINGS:
        return _SETTINGS[text].format(whose)
    if name == "quota_bytes" and value.isdecimal():
        return f"set the quota of {whose} to {size_in_words(int(value))}"
    if name == "quota_inodes" and value.isdecimal():
        return f"limited {whose} to {int(value):,} files and folders"
    return f"set {name} of {whose} to {value}"
