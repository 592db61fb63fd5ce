"""``cv fsck``: checks the metadata of a running cluster."""

import sys
import time
from typing import Annotated, Final

import msgspec
import typer

from cloudverge_embedded.operatorclient import ClusterFolder, RunningCluster

AGAIN_S: Final = 0.5
CLEAR_LINE: Final = "\r\033[K"


class Finding(msgspec.Struct, frozen=True):
    """One kind of fault in a space (0: in the whole cluster)."""

    space: int
    fault: str
    number: int
    examples: list[str]
    corrected: bool

    def __str__(self) -> str:
        place = f"space {self.space}: " if self.space else ""
        examples = f" ({', '.join(self.examples)}{', ...' if self.number > len(self.examples) else ''})"
        return f"{place}{self.number} {self.fault}{examples if self.examples else ''}{': corrected' * self.corrected}"


class Check(msgspec.Struct):
    """The state of a check. ``spaces``: those that are still to be checked."""

    is_running: bool
    spaces: int
    checked_files: int
    trouble: str
    findings: list[Finding]
    unreadable_files: int = 0


class LogCheck(msgspec.Struct):
    """The state of auth's log."""

    broken: int


def run_check(cluster: RunningCluster, *, repair: bool) -> Check:
    """Have the metaserver check everything, and show its progress on a terminal."""
    check = cluster.metaserver("POST", "check", Check, {"repair": repair})
    while check.is_running:
        if sys.stderr.isatty():
            text = f"{check.checked_files} files checked, {check.spaces} spaces left"
            typer.echo(f"{CLEAR_LINE}{text}", nl=False, err=True)
        time.sleep(AGAIN_S)
        check = cluster.metaserver("GET", "check", Check)
    if sys.stderr.isatty():
        typer.echo(CLEAR_LINE, nl=False, err=True)
    return check


def fsck(
    repair: Annotated[bool, typer.Option("--repair", help="Correct wrong numbers.")] = False,
    folder: ClusterFolder = None,
) -> None:
    """Check names, contents, copies, quotas and logs against each other, while the cluster is in use.

    The exit status is 0 only if everything is right.
    """
    cluster = RunningCluster(folder)
    check = run_check(cluster, repair=repair)
    for finding in check.findings:
        typer.echo(str(finding))
    if check.unreadable_files:
        typer.echo("cv nodes shows which storage servers are away; in a mount, cv doctor lists the files")
    log = cluster.auth("GET", "log/check", LogCheck)
    if log.broken:
        typer.echo(f"{log.broken} changed or missing lines in the log of rights")
    if check.trouble:
        typer.echo(f"the check ended early: {check.trouble}", err=True)
    left = [finding for finding in check.findings if not finding.corrected]
    if left or log.broken or check.trouble:
        raise typer.Exit(1)
    typer.echo(f"everything is right: {check.checked_files} files and folders were checked")
