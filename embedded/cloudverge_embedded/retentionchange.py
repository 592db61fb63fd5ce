"""``cv up --retention``: says what the new rules delete, and on a terminal asks first."""

import subprocess
import sys
from pathlib import Path
from typing import Final

import typer
from msgspec.structs import replace

from cloudverge_embedded.launcher import bring_up
from cloudverge_embedded.settings import Settings, Wish
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.locks import holder_of
from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_protocol.retention import (
    DEFAULT,
    NOTHING,
    POLICY,
    may_keep_less,
    merged,
    retention_of,
    stored_form,
)

COUNT_WITHIN_S: Final = 600.0


def with_all_rules(root: Path, wish: Wish) -> Wish:
    """The wish, with the rules of the cluster that it does not name. Raises typer.Abort if the user declines.

    Only the database knows the cluster's default, and the time for the trash that was set on the page. So this starts
    the cluster, and replaces that time.
    """
    if wish.retention is None:
        return wish
    folder, is_default = Folder(root), wish.retention == DEFAULT
    change = POLICY if is_default else merged(NOTHING, stored_form(wish.retention))
    if (settings := Settings.load(folder)) is None:
        return wish if is_default else replace(wish, retention=merged(POLICY, change))
    # With its old rules, a cluster that was stopped would at once delete what the new ones shall keep.
    interim = None if holder_of(folder.supervisor_lock) else _lengthened(settings.retention or POLICY, change)
    bring_up(root, replace(wish, retention=interim))
    try:
        old, default = _ask_database(folder, settings.retention)
        new = default if is_default else merged(old, change)
        if may_keep_less(retention_of(old), retention_of(new)):
            _confirm_losses(folder, old, new)
    except typer.Abort, Unavailable:
        if interim:
            bring_up(root, replace(wish, retention=settings.retention or DEFAULT))
        raise
    if retention_of(old).trash_s != retention_of(new).trash_s:
        _ask_database(folder, "--overrule", new)
    return wish if is_default else replace(wish, retention=new)


def _lengthened(policy: str, change: str) -> str:
    """The policy with those rules of the change that delete nothing."""
    for rule in change.split(","):
        if not may_keep_less(retention_of(policy), retention_of(longer := merged(policy, rule))):
            policy = longer
    return policy


def _confirm_losses(folder: Folder, old: str, new: str) -> None:
    states, trash = map(int, _ask_database(folder, old, new))
    if states or trash:
        typer.echo(
            f"the rules {new} delete for good: earlier states: {states}, items in the trash: {trash}",
            err=True,
        )
        if sys.stdin.isatty():
            typer.confirm("Change the rules?", abort=True, err=True)


def _ask_database(folder: Folder, *arguments: str) -> list[str]:
    command = [
        sys.executable,
        "-P",
        "-m",
        "cloudverge_metaserver.policycheck",
        str(folder.dsn_file("meta")),
        *arguments,
    ]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=COUNT_WITHIN_S, check=True)
    except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
        reason = str(error.stderr or "no answer").strip()
        raise Unavailable(
            Code.UNAVAILABLE,
            f"the rules were not changed, because the database did not answer ({reason}): "
            "run cv down, and try again",
        ) from None
    return done.stdout.split()
