"""A sentence for each entry in the logs of auth: the log of a space's rights, and the log of accounts. Pure.

The stored entries cannot be reworded, because the log's hashes, which reveal tampering, would no longer match. So this
module parses the texts that auth writes.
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
from cloudverge_protocol.translation import N_, _, grouped

_TERMS: Final = r"(?P<right>read only|read and write)(?P<terms>.*)"
_GIVEN: Final = rf"\d+: (?P<path>.*) to (?P<user>the team .*|\S+), {_TERMS}"
_FOR_UPLOADS: Final = rf"\d+: (?P<path>.*) for {UPLOADS}, {_TERMS}"
_FOR_MACHINE: Final = rf"\d+: (?P<path>.*) for (.*), {_TERMS}"
_LINKED: Final = rf"\d+: (?P<path>.*), {_TERMS}"
_UNTIL: Final = re.compile(r" until (\d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC)(, (?!read )[\w ]+)*$")
_REPLACES: Final = re.compile(r", in place of \d+$")
_FROM_TO: Final = r"(?P<user>\S+) to (?P<heir>\S+)"
_MEMBER: Final = r"(?P<user>[^\s,]*)(?P<terms>.*)"
_ALL: Final = "(.*)"

# For each action, regular expressions for the entry's ``detail``, each with its sentence. The first match counts. The
# placeholders are the numbers of the expression's groups, from 0 on.
_FORMS: Final[dict[str, dict[str, str]]] = {
    "grant.give": {
        _GIVEN: N_("shared %(0)s with %(1)s (%(2)s%(3)s)"),
        r"\d+: (.*) to (?P<user>the team .*|\S+)": N_("shared %(0)s with %(1)s"),
    },
    "grant.change": {r"\d+: (?P<terms>.*)": N_("changed a share: %(0)s")},
    "grant.end": {
        r"[\d, ]+: all of a revoked device": N_(
            "ended the shares and links that a signed-out device had made"
        ),
        r"\d+: (?P<path>.*)": N_("ended a share of %(0)s"),
    },
    "grant.transfer": {_FROM_TO: N_("handed the shares and links of %(0)s over to %(1)s")},
    "token.make": {
        _FOR_UPLOADS: N_("made a link for uploads to %(0)s%(2)s"),
        _FOR_MACHINE: N_("made the machine token %(1)s for %(0)s (%(2)s%(3)s)"),
    },
    "token.change": {r"\d+: (?P<terms>.*)": N_("changed a link for uploads or a machine token: %(0)s")},
    "token.end": {r"\d+: (?P<path>.*)": N_("ended a link for uploads or a machine token for %(0)s")},
    "link.make": {_LINKED: N_("made a public link to %(0)s%(2)s")},
    "link.change": {r"\d+: (?P<terms>.*)": N_("changed a public link: %(0)s")},
    "link.end": {r"\d+: (?P<path>.*)": N_("ended a public link to %(0)s")},
    "member.add": {
        r"\S+ as (?P<right>\w+), by invitation \d+": N_("joined as %(0)s, by invitation"),
        _MEMBER: N_("added %(0)s%(1)s"),
    },
    "member.accept": {_ALL: N_("agreed to be an owner")},
    "member.role": {_MEMBER: N_("changed the role of %(0)s%(1)s")},
    "member.remove": {_MEMBER: N_("removed the member %(0)s%(1)s")},
    "group.set": {_ALL: N_("added the group %(0)s")},
    "group.remove": {_ALL: N_("removed the group %(0)s")},
    "space.create": {_ALL: N_("created %(space)s %(0)s")},
    "space.delete": {_ALL: N_("deleted %(space)s %(0)s")},
    "space.restore": {_ALL: N_("restored %(space)s %(0)s")},
    "space.purge": {_ALL: N_("deleted %(space)s for good")},
    "space.owner": {r"counts for (?P<user>\S+) now": N_("moved %(space)s to the quota of %(0)s")},
    "space.transfer": {_FROM_TO: N_("handed %(space)s over from %(0)s to %(1)s")},
    "user.create": {_ALL: N_("created the account %(0)s")},
    "user.delete": {_ALL: N_("deleted the account %(0)s")},
    "user.restore": {_ALL: N_("restored the account %(0)s")},
    "user.purge": {_ALL: N_("deleted the account %(0)s for good")},
    "user.name": {
        r"(\S+): ": N_("removed the display name of %(0)s"),
        r"(\S+): (.*)": N_("set the display name of %(0)s to %(1)s"),
    },
    "user.transfer": {_FROM_TO: N_("handed the files of %(0)s over to %(1)s")},
    "admin.claim": {_ALL: N_("became an administrator, by invitation")},
    "invite.make": {r"(\d+): (?P<terms>.*)": N_("made invitation %(0)s %(1)s")},
    "invite.revoke": {_ALL: N_("revoked invitation %(0)s")},
    "password.change": {_ALL: N_("chose a new password")},
    "password.reset": {_ALL: N_("reset the password of %(0)s")},
    "password.recover": {_ALL: N_("chose a new password through a mailed link")},
    "email.set": {_ALL: N_("entered a new email address")},
    "email.confirm": {_ALL: N_("confirmed an email address")},
    "email.remove": {_ALL: N_("removed an email address")},
    "mail.set": {_ALL: N_("set up mail through %(0)s")},
    "mail.off": {_ALL: N_("turned mail off")},
    "device.add": {_ALL: N_("signed in on the new device %(0)s")},
    "device.signin": {_ALL: N_("signed in on %(0)s")},
    "device.leave": {_ALL: N_("signed out on %(0)s")},
    "device.revoke": {_ALL: N_("revoked the device %(0)s")},
    "signin.end-others": {_ALL: N_("signed out on all other devices")},
    "signin.reuse": {_ALL: N_("was signed out, because %(0)s")},
    "factor.add": {_ALL: N_("added %(0)s as a second factor")},
    "factor.remove": {_ALL: N_("removed %(0)s as a second factor")},
    "factor.codes": {_ALL: N_("made new recovery codes")},
    "factor.recover": {r".*; (\d+) are left": N_("used a recovery code, and has %(0)s left")},
    "factor.reset": {_ALL: N_("removed the second factors of %(0)s")},
    "policy.factor": {
        "required": N_("required a second factor of all users"),
        _ALL: N_("made second factors %(0)s"),
    },
    "policy.sign_up": {"open": N_("opened sign-up to everyone"), _ALL: N_("set sign-up to '%(0)s'")},
    "policy.directory": {
        "open": N_("opened the list of people to all users"),
        "closed": N_("closed the list of people"),
    },
    "keys.rotate": {_ALL: N_("rotated the signing key; the new one is %(0)s")},
    "keys.replace": {_ALL: N_("replaced the signing key at once; the new one is %(0)s")},
    "sso.set": {_ALL: N_("set up single sign-on with %(0)s")},
    "sso.off": {_ALL: N_("turned single sign-on off")},
    "sso.link": {_ALL: N_("turned on single sign-on for %(0)s")},
    "sso.suspend": {_ALL: N_("suspended the account %(0)s")},
}
_SUBJECTS: Final = {
    "grant.give": {_GIVEN: N_("the share of %(0)s with %(1)s")},
    "token.make": {
        _FOR_UPLOADS: N_("the link for uploads to %(0)s"),
        _FOR_MACHINE: N_("the machine token %(1)s for %(0)s"),
    },
    "link.make": {_LINKED: N_("the public link to %(0)s")},
}
# Phrases that occur between the commas of an entry's ``detail``. They are listed so that they get translated.
_KNOWN_TERMS: Final = (
    N_("read only"),
    N_("read and write"),
    N_("no end"),
    N_("a new password"),
    N_("no password"),
    N_("with a password"),
    N_("as owner"),
    N_("as editor"),
    N_("as reader"),
    N_("for a user"),
    N_("for an administrator"),
    N_("who was deleted"),
)
_SETTINGS: Final = {
    "disabled true": N_("disabled the account %(user)s"),
    "disabled false": N_("enabled the account %(user)s"),
    "admin true": N_("made %(user)s an administrator"),
    "admin false": N_("made %(user)s an ordinary user"),
    "quota_bytes 0": N_("removed the quota of %(user)s"),
    "quota_inodes 0": N_("removed the limit on the number of files of %(user)s"),
}


class Naming(NamedTuple):
    """How sentences name people and the space. ``people`` maps user names to persons with a display name."""

    people: Mapping[str, Person] = {}
    is_team: bool = False
    reader: str = ""  # the user name of the person who reads the log

    @property
    def space(self) -> str:
        """The words for the space."""
        return _("the team") if self.is_team else _("the space")

    def person(self, user: str, entry: LogEntry) -> str:
        """The words for a user. An entry that is older than the account is about a deleted user with that name."""
        found = self.people.get(user)
        return (
            f"{found.display_name} ({user})" if found and found.since <= (seconds_of(entry.at) or 0) else user
        )

    def is_reader(self, user: str, entry: LogEntry) -> bool:
        """Whether ``user`` in this entry is the person who reads the log, not a deleted user who had that name."""
        found = self.people.get(user)
        return user == self.reader and not (found and found.since > (seconds_of(entry.at) or 0))


AS_LOGGED: Final = Naming()


def people_named(known: Iterable[Person]) -> dict[str, Person]:
    """The people with a display name, by user name. A display name that could pass for a user name is left out."""
    names = {each.user: each for each in known}
    return {user: each for user, each in names.items() if may_show(each.display_name, names)}


def until_in(entry: LogEntry) -> str:
    """The expiry time that an entry gives to a share or a link, in the text of its sentence. Empty if it gives none."""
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
    """A sentence that says who did what. An unknown action is shown as it is logged."""
    detail = str(entry.detail)
    first, _colon, rest = detail.partition(": ")
    subject = (subjects or {}).get(first)
    match entry.action.split("."):
        case ["grant" | "token" | "link", "end"] if subject:
            words = _("ended %(what)s", what=subject)
        case ["grant" | "token", "give" | "make"] if _REPLACES.search(detail):
            plain = replace(entry, detail=_REPLACES.sub("", detail))
            did = _filled(_FORMS.get(entry.action, {}), plain, naming)
            words = (
                _("%(did)s, in place of an earlier share", did=did)
                if entry.action == "grant.give"
                else _("%(did)s, in place of an earlier one", did=did)
            )
        case ["grant" | "link", "change"] if rest == "another file or folder":
            words = _(
                "changed %(what)s: it now leads to a restored or different item",
                what=subject or _("a share or a link"),
            )
        case ["grant" | "token" | "link", "change"] if subject:
            words = _("changed %(what)s: %(terms)s", what=subject, terms=_terms(rest))
        case ["user", "change"]:
            words = f" {_('and')} ".join(_setting(each, first) for each in rest.split(", "))
        case ["space", "quota"]:
            words = f" {_('and')} ".join(_setting(each, naming.space) for each in detail.split(", "))
        case ["member", "remove"] if detail == entry.user:
            words = _("left %(space)s", space=naming.space)
        case _:
            words = _filled(_FORMS.get(entry.action, {}), entry, naming) or _(
                "made a change (%(action)s): %(detail)s", action=entry.action, detail=detail
            )
    return f"{naming.person(entry.user, entry) or _('The server')} {words.removesuffix(': ')}."


def _filled(forms: Mapping[str, str], entry: LogEntry, naming: Naming) -> str:
    for form, words in forms.items():
        if found := re.fullmatch(form, str(entry.detail), re.DOTALL):
            parts = list(found.groups())
            if "path" in found.groupdict():
                parts[0] = found["path"].strip("/") or (
                    _("all files of the team") if naming.is_team else _("the whole space")
                )
            for name in found.groupdict().keys() - {"path"}:
                parts[found.re.groupindex[name] - 1] = (
                    _terms(found[name]) if name in ("right", "terms") else _holder(found[name], entry, naming)
                )
            return _(words, space=naming.space, **{str(index): each for index, each in enumerate(parts)})
    return ""


def _holder(name: str, entry: LogEntry, naming: Naming) -> str:
    team = name.removeprefix("the team ")
    return naming.person(name, entry) if team == name else _("the team %(name)s", name=team)


def _terms(text: str) -> str:
    return re.sub(r"[^, ][^,]*", lambda found: _term(found[0]), text)


def _term(text: str) -> str:
    match text.split(" "):
        case ["until", *time]:
            return _("until %(time)s", time=" ".join(time))
        case ["from", old, "to", new]:
            return _("from %(old)s to %(new)s", old=_(old), new=_(new))
        case ["through", "the", "group", *name]:
            return _("through the group %(group)s", group=" ".join(name))
        case [limit, "download" | "downloads" as noun] if limit.isdecimal():
            if noun == "download":
                return _("for at most 1 download")
            return _("for at most %(count)s downloads", count=limit)
    return _(text) if text in (*_KNOWN_TERMS, "owner", "editor", "reader") else text


def _setting(text: str, whose: str) -> str:
    name, _space, value = text.partition(" ")
    if text in _SETTINGS:
        return _(_SETTINGS[text], user=whose)
    if name == "quota_bytes" and value.isdecimal():
        return _("set the quota of %(user)s to %(size)s", user=whose, size=size_in_words(int(value)))
    if name == "quota_inodes" and value.isdecimal():
        return _("limited %(user)s to %(count)s files and folders", user=whose, count=grouped(int(value)))
    return f"set {name} of {whose} to {value}"
