"""What stays on this device: ``cv pin``, ``unpin``, ``evict`` and ``limit``. The running mount does the work."""

import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from cloudverge_cli.commands import terminal
from cloudverge_cli.commands.flags import AsJson
from cloudverge_cli.commands.inmount import ask_about, located
from cloudverge_cli.commands.syncing import mounts_of
from cloudverge_cli.commands.tables import say, show
from cloudverge_client.words.limits import LEAST, limit_in_words, parse_limits
from cloudverge_client.words.pendingwork import fetching_in_words, size_in_words
from cloudverge_client.words.units import show_when
from cloudverge_mount.process.controlclient import ask
from cloudverge_mount.process.runningmounts import MountRecord
from cloudverge_protocol.errors import Code, ProtocolFault, Refused, Unavailable
from cloudverge_protocol.plurals import count_in_words

POLL_S: Final = 0.2
PAUSED_S: Final = 8.0  # a problem that lasts this long ends the wait
UPLOAD_PAUSED_S: Final = 30.0  # another device on a slow network commits its parts more often than this

Paths = Annotated[
    list[Path], typer.Argument(metavar="PATH", readable=False, help="Files or folders in a mount.")
]


def _ask(record: MountRecord, do: str, **arguments: object) -> dict[str, Any]:
    *_, answer = ask(record, do, arguments=arguments)
    return answer


def _tell(text: str) -> None:
    typer.echo(terminal.clean(text))


def pin(
    paths: Annotated[
        list[Path] | None,
        typer.Argument(
            metavar="PATH", readable=False, help="Files or folders in a mount. Without any, list the pins."
        ),
    ] = None,
    no_wait: Annotated[
        bool, typer.Option("--no-wait", help="Return before the files are downloaded.")
    ] = False,
    previous: Annotated[
        bool,
        typer.Option(
            "--previous",
            help="With PATH COPY: write the last complete version of a pinned file to the new file COPY. "
            "This helps if the network went while a newer one was downloaded.",
        ),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Keep files and folders on this device, so that they work without a network.

    Pinned folders follow the changes of other devices while they are mounted. Ctrl-C ends only the wait.
    """
    if previous:
        _previous(paths or [])
    elif not paths:
        _list(as_json)
    else:
        for path in paths:
            ask_about(path, "pin")
        for record in () if no_wait else dict.fromkeys(located(path)[0] for path in paths):
            terminal.show(_progress(record), "still to download", fetching_in_words)
        for path in paths:
            _tell(
                f"{path} is pinned"
                + (": cv status shows the download" if no_wait else ", and on this device")
            )


def _progress(record: MountRecord) -> Iterator[dict[str, Any]]:
    """The status of the mount until its pins are complete. Raises if the download has paused."""
    moved_at, last = time.monotonic(), None
    while not (status := _ask(record, "progress")).get("pinned", {}).get("is_downloaded"):
        if status["right_ended"]:
            raise Unavailable(Code.UNAVAILABLE, status["right_ended"])
        if status["pinned"] != last:
            moved_at, last = time.monotonic(), status["pinned"]
        paused_s = UPLOAD_PAUSED_S if status["pinned"].get("upload_progress") else PAUSED_S
        if time.monotonic() > moved_at + (1.0 if status["is_away"] else paused_s):
            moved_at = time.monotonic()
            if troubles := _ask(record, "pins")["troubles"]:
                why = "the servers cannot be reached" if status["is_away"] else troubles[0]
                raise Unavailable(
                    Code.UNAVAILABLE, f"the pin is stored, and its download goes on later: {why}"
                )
        yield status
        time.sleep(POLL_S)


def _list(as_json: bool) -> None:
    rows, lacking, failure = [], [], None
    mounts = mounts_of(None)
    if not mounts:
        raise Refused(Code.NOT_FOUND, "nothing is mounted: pins belong to a mount, so run cvmount first")
    for record in mounts:
        try:
            answer = _ask(record, "pins")
        except Unavailable as error:  # one mount that is ending must not hide the pins of the others
            failure = Unavailable(
                error.code, f"the pins of {record.mountpoint} are not listed: {error.message}"
            )
            continue
        rows += [each | {"path": record.mountpoint + each["path"].rstrip("/")} for each in answer["pins"]]
        lacking += [record.mountpoint + path for path in answer["lacking"]]
    columns = {"STATE": lambda row: row["state"], "PATH": lambda row: row["path"]}
    if rows or failure is None:
        show(
            rows,
            columns,
            as_json=as_json,
            none="nothing is pinned; cv pin PATH keeps a folder on this device",
        )
    for path in lacking:
        say(f"not downloaded yet: {path}")
    if failure is not None:
        raise failure


def _previous(paths: list[Path]) -> None:
    if len(paths) != 2:
        raise ProtocolFault(
            Code.BAD_REQUEST, "--previous needs two paths: the pinned file, and the name of its copy"
        )
    answer = ask_about(paths[0], "previous", to=os.path.abspath(paths[1]))
    _tell(f"{paths[1]} has the version of {show_when(answer['mtime'])}, with {size_in_words(answer['size'])}")


def unpin(paths: Paths) -> None:
    """Stop keeping files and folders on this device, also those pinned below them. They stay on the servers."""
    for path in paths:
        answer = ask_about(path, "unpin")
        pins, freed = count_in_words(answer["unpinned"], "pin"), size_in_words(answer["freed_bytes"])
        _tell(f"{path}: removed {pins}, and freed {freed}")


def evict(paths: Paths) -> None:
    """Free the disk space that cached copies of these files take. Pinned files and unsent changes stay."""
    for path in paths:
        _tell(f"{path}: freed {size_in_words(ask_about(path, 'evict')['freed_bytes'])}")


def limit(
    settings: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="NAME=VALUE",
            help="cache=SIZE: disk space for cached files; default 2G, and less on the disk of a local cluster. "
            "Below 64M, the disk cache is off. "
            "unsent=SIZE: for changes that are not uploaded; "
            "default: the free disk space less 2G. upload=RATE, download=RATE: bytes for each second, such as 500K, "
            "and at least 16K; default none. The value default resets a limit.",
        ),
    ] = None,
    path: Annotated[
        Path | None,
        typer.Option(
            "--path",
            metavar="PATH",
            readable=False,
            help="Only the mount with this path. Default: all mounts.",
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Show or change the disk space and the bandwidth that each mount may use. Later mounts keep the values."""
    texts = {
        name.strip().lower(): value for name, _, value in (each.partition("=") for each in settings or ())
    }
    for name in texts.keys() - LEAST.keys():
        raise Refused(Code.INVALID, f"there is no limit {name!r}: write NAME=VALUE with {', '.join(LEAST)}")
    limits, mounts = parse_limits(texts), mounts_of(path)
    if not mounts:
        raise Refused(Code.NOT_FOUND, "nothing is mounted: limits belong to a mount, so run cvmount first")
    rows = [{"mountpoint": each.mountpoint} | _ask(each, "limit", limits=limits) for each in mounts]
    columns: dict[str, Any] = {"MOUNT": lambda row: row["mountpoint"]}
    columns |= {name.upper(): lambda row, name=name: limit_in_words(name, row[name]) for name in LEAST}
    show(rows, columns, as_json=as_json, none="")
