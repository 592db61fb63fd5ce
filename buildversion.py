"""The version of the package: SERIES.TIME.COUNT, such as 0.4.20270105120000.2300. The build calls ``version``.

pip upgrades only to a higher version, so each commit needs one. TIME is that of the newest commit, in UTC; shallow
clones and archives know it, too. COUNT is the number of commits. It orders those of one second, and those made with a
clock that was behind. A wheel that is built from an sdist gets the version in its PKG-INFO.
"""

import subprocess
import sys
import time
from pathlib import Path
from typing import Final

SERIES: Final = "0.4"
ARCHIVED_AT: Final = "$Format:%ct$"  # git archive replaces this, see .gitattributes


def version() -> str:
    """The version of the tree that contains this file; SERIES.0 if nothing tells its commit."""
    times = _commit_times(Path(__file__).parent / ".git")
    if not times and not ARCHIVED_AT.isdecimal():
        return f"{SERIES}.0"
    newest = time.gmtime(max(times) if times else int(ARCHIVED_AT))
    return f"{SERIES}.{time.strftime('%Y%m%d%H%M%S', newest)}.{len(times)}"


def _commit_times(repository: Path) -> list[int]:
    if not repository.exists():
        return []
    command = ["git", f"--git-dir={repository}", "rev-list", "--timestamp", "HEAD", "--"]
    try:
        listed = subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=120).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        print(f"cannot read {repository}, so the version does not name a commit: {error}", file=sys.stderr)
        return []
    return [int(line.split()[0]) for line in listed.splitlines()]
