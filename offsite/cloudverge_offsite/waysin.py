"""Decides how a restore must update second factors, single sign-on, mail settings and the roles of groups. Pure.

A restore must not bring back a stolen passkey that Ann has removed after the backup, nor remove the one that she has
added since. So users get the second factors and the single sign-on account that they have in a later copy of the
database, here called a *witness*. The newest witness is used whose audit log contains that of the backup. The result is
a list of *steps*: SQL statements for the restored database, with a message for the operator (see ``revocations``).
"""

from collections.abc import Iterator, Sequence
from typing import Final

from cloudverge_offsite.revocations import ACCOUNTS, Statement, Step, Witness
from cloudverge_offsite.rights import Rights, Row

_FACTORS: Final = {
    "totp": "insert into totp (user_id, secret) values ($1, $2)",
    "recovery_codes": "insert into recovery_codes (user_id, hash) values ($1, $2::text::bytea)",
    "passkeys": """
        insert into passkeys (user_id, name, credential, public_key, sign_count)
        values ($1, $2, $3::text::bytea, $4::text::bytea, $5::text::bigint) on conflict do nothing
    """,
}
_LINK: Final = """
    insert into sso_accounts (user_id, issuer, subject, groups, refresh_token)
    values ($1, $2, $3, $4::text::text[], $5)
    on conflict (issuer, subject) do update set user_id = excluded.user_id
"""
_FOLLOW: Final = "update sso_accounts set groups = $2::text::text[], refresh_token = $3 where user_id = $1"
_SET_PROVIDER: Final = "insert into sso_provider (settings) values ($1)"
_SET_MAIL_SERVER: Final = "insert into mail_server (settings) values ($1)"
_SET_EMAIL: Final = """
    insert into emails (user_id, address, wants_notices, device_id) values ($1, $2, $3::text::boolean, $4::text::bigint)
"""
_SET_HASH: Final = "update users set password_hash = $2, suspended_at = null where id = $1"

Values = list[tuple[str, ...]]


def steps_for(restored: Rights, witnesses: Sequence[Witness]) -> Iterator[Step]:
    """The steps for the restored database.

    Apply them after those of ``Revocations``. If a group was removed from a space, the steps here only delete the
    group's row, and those of ``Revocations`` remove the members who had their role through it.
    """
    newest = sorted(witnesses, key=lambda each: each.rights.changed_at, reverse=True)
    later = next((each.rights for each in newest if each.continues(ACCOUNTS)), None)
    if later is not None:
        steps = [*_of_rules(restored, later), *_of_users(restored, later)]
        if steps and "auth.totp" in restored.missing:
            yield Step("NOT restored: second factors and single sign-on, which this backup's version lacks")
        else:
            yield from steps
        if "auth.emails" not in restored.missing:
            yield from _of_mail(restored, later)
        elif later.tables["auth.mail_server"] or later.tables["auth.emails"]:
            yield Step(
                "NOT restored: the mail server and the e-mail addresses, which this backup's version lacks. "
                "Mail is off, also for alerts: run cv admin mail set, and let users add their addresses again"
            )
    spaces = restored.by_id("spaces")
    for group in restored.tables["auth.member_groups"]:
        witness = next((each for each in newest if each.continues(group["space_id"])), None)
        if witness is not None:
            yield from _of_group(group, witness.rights, spaces[group["space_id"]]["name"])


def _of_rules(restored: Rights, later: Rights) -> Iterator[Step]:
    if later.tables["auth.factors_required"] and not restored.tables["auth.factors_required"]:
        statement = ("insert into factors_required default values",)
        yield Step("a second factor is required", [statement], (ACCOUNTS, "policy.factor", "required"))
    if (providers := later.tables["auth.sso_provider"]) != restored.tables["auth.sso_provider"]:
        statements = [("delete from sso_provider",), *((_SET_PROVIDER, row["settings"]) for row in providers)]
        yield Step(
            "single sign-on has its later settings", statements, (ACCOUNTS, "sso.set", "as it was last")
        )


def _of_mail(restored: Rights, later: Rights) -> Iterator[Step]:
    """The steps that bring back the later mail server and e-mail addresses.

    Whoever controls a former address or mail server could otherwise reset passwords. The links that were already mailed
    need no step, because auth deletes them itself.
    """
    if (servers := later.tables["auth.mail_server"]) != restored.tables["auth.mail_server"]:
        statements: list[Statement] = [("delete from mail_server",)]
        statements += [(_SET_MAIL_SERVER, row["settings"]) for row in servers]
        yield Step("mail has its later settings", statements, (ACCOUNTS, "mail.set", "as it was last"))
    then, now = _by_user(restored, "emails"), _by_user(later, "emails")
    for key, user in restored.by_id("users").items():
        if then.get(key) != now.get(key):
            statements = [("delete from emails where user_id = $1", int(key))]
            statements += [(_SET_EMAIL, int(key), *values) for values in now.get(key, [])]
            line = (ACCOUNTS, "email.confirm" if key in now else "email.remove", user["name"])
            yield Step(f"{user['name']} has the later e-mail settings", statements, line)


def _by_user(rights: Rights, table: str) -> dict[str, Values]:
    found: dict[str, Values] = {}
    for row in rights.tables[f"auth.{table}"]:
        user, *values = row.values()
        if values[0]:  # an unconfirmed authenticator app has no secret
            found.setdefault(user, []).append(tuple(values))
    return {user: sorted(rows) for user, rows in found.items()}


def _of_users(restored: Rights, later: Rights) -> Iterator[Step]:
    then, now = (
        {table: _by_user(each, table) for table in (*_FACTORS, "sso_accounts")} for each in (restored, later)
    )
    later_users = later.by_id("users")
    for key, user in restored.by_id("users").items():
        if key not in later_users or later_users[key]["name"] != user["name"]:
            continue  # the user was removed for good; ``Revocations`` disables the account
        name, number = user["name"], int(key)
        if any(_identities(table, then, key) != _identities(table, now, key) for table in _FACTORS):
            statements: list[Statement] = []
            for table, insert in _FACTORS.items():
                statements.append((f"delete from {table} where user_id = $1", number))  # noqa: S608  our own text
                statements += [(insert, number, *values) for values in now[table].get(key, [])]
            yield Step(f"{name} has the later second factors", statements, (ACCOUNTS, "factor.reset", name))
        yield from _of_link(
            user, later_users[key], then["sso_accounts"].get(key, []), now["sso_accounts"].get(key, [])
        )


def _of_link(user: Row, later: Row, then: Values, now: Values) -> Iterator[Step]:
    """The steps for a user's account at the provider of single sign-on.

    ``then`` is from the backup, and ``now`` from the witness. Each has at most one row, with the issuer, subject,
    groups and refresh token.
    """
    name, number = user["name"], int(user["id"])
    if [values[:2] for values in then] != [values[:2] for values in now]:
        statements: list[Statement] = [
            ("delete from sso_accounts where user_id = $1", number),
            *((_LINK, number, *values) for values in now),
            (_SET_HASH, number, later["password_hash"]),
        ]
        way = "single sign-on, and no password" if now else "the later password, and no single sign-on"
        yield Step(f"{name} has {way}", statements, (ACCOUNTS, "password.reset", name))
    elif then != now:
        # The backup's refresh token may have been used already, so that the provider would refuse it.
        yield Step("", [(_FOLLOW, number, *now[0][2:])])
    if later["suspended_at"] and not user["suspended_at"]:
        statement = ("update users set suspended_at = now() where id = $1", number)
        yield Step(f"suspended the user {name}", [statement], (ACCOUNTS, "sso.suspend", name))


def _identities(table: str, rows: dict[str, dict[str, Values]], user: str) -> Values:
    """A user's factors in one table, for comparison. A passkey's counter is left out, because each use raises it."""
    return [values[:3] for values in rows[table].get(user, [])]


def _of_group(group: Row, later: Rights, space_name: str) -> Iterator[Step]:
    space, name = group["space_id"], group["name"]
    roles = [
        row["role"]
        for row in later.tables["auth.member_groups"]
        if (row["space_id"], row["name"]) == (space, name)
    ]
    if not roles:
        statement = ("delete from member_groups where space_id = $1 and name = $2", int(space), name)
        yield Step(
            f"removed the group {name} from the space {space_name}",
            [statement],
            (space, "group.remove", name),
        )
    elif (group["role"], roles[0]) == ("editor", "reader"):
        statement = (
            "update member_groups set role = 'reader' where space_id = $1 and name = $2",
            int(space),
            name,
        )
        line = (space, "group.set", f"{name} as reader")
        yield Step(f"the group {name} is reader of the space {space_name}", [statement], line)
