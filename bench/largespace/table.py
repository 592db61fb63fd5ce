"""Compares the results of two sizes. Pure."""

import json
from collections.abc import Iterable

GROWTH_MAX = 15.0  # for ten times the files
MOUNT_MIB_MAX = 200
# Smaller figures are mostly the cluster's background jobs, so they count as these.
NOISE = {"cpu_s": 0.1, "pages": 1000}

WAKE = "wake after changes to a tenth of the files"
START = "mount after the large folder was deleted elsewhere"
TRASH = "`cv trash` with that folder"
TRASH_LISTING = "`ls` of that folder in the trash"
OPENING = "a chunkserver opens a fifth as many files"
FSCK = "`cv fsck` with the chunks"
APP_PAUSE = "app: one change after a pause of 70 s"
APP_RESTART = "app: one change after a restart of the web server"
LIMITED = (WAKE, START, TRASH, TRASH_LISTING, OPENING, FSCK, APP_PAUSE, APP_RESTART)

Results = dict[str, dict]


def parse(lines: Iterable[str]) -> Results:
    """The last result of each row."""
    return {row["name"]: row for row in map(json.loads, filter(str.strip, lines))}


def _growth(small: dict, large: dict, key: str) -> float | None:
    return (
        max(large[key], NOISE[key]) / max(small[key], NOISE[key]) if key in small and key in large else None
    )


def _pair(small: dict, large: dict, figure) -> str:
    values = [figure(row) for row in (small, large)]
    return " → ".join("–" if each is None else f"{each:,}" for each in values) if any(values) else ""


def _mount_mib(row: dict) -> int | None:
    return row.get("mib", {}).get("mount")


def _files(results: Results) -> int:
    return max((row["files"] for row in results.values()), default=0)


def markdown(small: Results, large: Results) -> str:
    """One line for each row of either result."""
    lines = [
        f"| {_files(small):,} → {_files(large):,} files | CPU seconds | times | PostgreSQL's pages | times | the mount's MiB |",
        "|---|--:|--:|--:|--:|--:|",
    ]
    for name in small | large:
        rows, cells = (small.get(name, {}), large.get(name, {})), []
        for key in NOISE:
            times = _growth(*rows, key)
            cells += _pair(*rows, lambda row: row.get(key)), "" if times is None else f"{times:.1f}"
        failed = " (failed)" if any("error" in row for row in rows) else ""
        lines.append(f"| {name}{failed} | {' | '.join(cells)} | {_pair(*rows, _mount_mib)} |")
    return "\n".join(lines)


def violations(small: Results, large: Results) -> list[str]:
    """A sentence for each limit that is not kept. A limited row without a result counts, too."""
    found = []
    for name in LIMITED:
        rows = small.get(name), large.get(name)
        if any(row is None or "error" in row for row in rows):
            found.append(f"{name}: it has failed or was not run")
            continue
        for key in NOISE:
            if (times := _growth(*rows, key) or 0) > GROWTH_MAX:
                found.append(f"{name}: {key} grows {times:.1f} times, and the limit is {GROWTH_MAX:g}")
    for row in (*small.values(), *large.values()):
        if (mib := _mount_mib(row) or 0) > MOUNT_MIB_MAX:
            found.append(f"{row['name']}: the mount needs {mib} MiB, and the limit is {MOUNT_MIB_MAX}")
    return found
