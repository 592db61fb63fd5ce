"""Chooses the slow tests of a landing: those that the change touches, and one of ten shares of all of them.

The program prints the chosen files, and on stderr the reason for each. ``.ci/run`` calls it, and passes on its options.
The choice depends only on the repository, never on the speed of the machine.
"""

import argparse
import itertools
import subprocess
import sys
from pathlib import Path, PurePosixPath

from tests import durations
from tests.areas import AREAS

ROOT = Path(__file__).parents[1]
SHARES = 10
TOUCHED_SHARES = 0.9
STEM_LETTERS = 5  # that the names of a module and of its tests have in common
# A fresh clone cannot know which commits are new, so the commits of this time before HEAD count as the change.
RECENT_S = 4 * 3600


def shares_of(seconds):
    """Divides the files, which are the keys of ``seconds``, into lists that take about the same time."""
    shares = [[] for _ in range(SHARES)]
    for file in sorted(seconds, key=lambda file: (-seconds[file], file)):
        min(shares, key=lambda share: sum(map(seconds.get, share))).append(file)
    return shares


def tests_of(path, seconds):
    """The slow test files that a change of ``path`` touches. The most relevant ones come first."""
    changed = PurePosixPath(path)
    if changed.name.startswith("test_"):
        return [path] if path in seconds else []
    # For example, a change of web/cloudverge_web/thumbnailer.py begins with tests/web/test_thumbnails.py.
    places = [
        f"{changed.parts[0]}/test_{start}" for start in (f"{changed.stem}.py", changed.stem[:STEM_LETTERS])
    ]
    if changed.parts[0] == "tests" and len(changed.parts) > 2:
        places.append(f"{changed.parts[1]}/")
    for area in sorted(AREAS, key=len, reverse=True):
        if path.replace(f"/cloudverge_{changed.parts[0]}/", "/").startswith(area):
            places += AREAS[area].split()
    shortest_first = sorted(seconds, key=lambda file: (seconds[file], file))
    found = (file for place in places for file in shortest_first if file.startswith(f"tests/{place}"))
    return list(dict.fromkeys(found))


def in_turns(lists):
    """The first item of each list, then the second one of each, and so on, without repetitions."""
    return list(dict.fromkeys(filter(None, itertools.chain(*itertools.zip_longest(*lists)))))


def within(budget_s, files, seconds):
    """Takes each of the files, in their order, that still fits into the budget."""
    taken = []
    for file in files:
        if seconds[file] <= budget_s:
            taken.append(file)
            budget_s -= seconds[file]
    return taken


def choose(seconds, changed, share):
    """Returns the files of the share with this number (from 1), the touched files that run, and those that do not.

    ``changed`` has the paths of the newest commit first. The touched files get as much time as ``TOUCHED_SHARES``
    shares. Changed tests get at most half of that time at first, so that the tests of changed source have room.
    """
    rotating = shares_of(seconds)[share - 1]
    budget_s = TOUCHED_SHARES * sum(seconds.values()) / SHARES
    wanted = [file for file in in_turns(tests_of(path, seconds) for path in changed) if file not in rotating]
    changed_tests = within(budget_s / 2, [file for file in wanted if file in changed], seconds)
    others = sorted((file for file in wanted if file not in changed_tests), key=changed.__contains__)
    touched = within(budget_s, changed_tests + others, seconds)
    return rotating, touched, [file for file in wanted if file not in touched]


def git(root, *words):
    return subprocess.run(["git", "-C", root, *words], stdout=subprocess.PIPE, text=True, check=True).stdout


def changed_paths(root, since=None):
    """The uncommitted paths, and then those of the commits after ``since`` or of the recent ones, newest first."""
    newest_s = int(git(root, "log", "-1", "--format=%ct"))
    commits = f"{since}..HEAD" if since else f"--since=@{newest_s - RECENT_S}"
    names = git(root, "diff", "-z", "--name-only", "HEAD")
    names += git(root, "ls-files", "-z", "--others", "--exclude-standard")
    names += git(root, "log", "-z", "--first-parent", "-m", "--name-only", "--format=", commits, "--")
    return list(dict.fromkeys(filter(None, names.split("\0"))))


def share_of_commit(root):
    """Each commit has the share after that of its parent."""
    return int(git(root, "rev-list", "--count", "--first-parent", "HEAD")) % SHARES + 1


def slow_files(root):
    """Asks pytest, so that a test is found however it has got into the slow tier."""
    command = [sys.executable, "-m", "pytest", "--slow", "--collect-only", "-q"]
    listed = subprocess.run(command, cwd=root, stdout=subprocess.PIPE, text=True, check=False)
    if listed.returncode:
        sys.exit(
            f"{listed.stdout[-5000:]}\nlanding: pytest cannot list the slow tests: correct the error above"
        )
    return sorted({line.partition("::")[0] for line in listed.stdout.splitlines() if "::" in line})


def report(title, files, seconds):
    print(
        f"landing: {title}: {len(files)} files, about {sum(map(seconds.get, files)):.0f} s", file=sys.stderr
    )
    for file in sorted(files):
        print(f"    {file}", file=sys.stderr)


def main():
    parser = argparse.ArgumentParser(prog=".ci/run", description=__doc__.partition("\n")[0])
    parser.add_argument("--share", type=int, choices=range(1, SHARES + 1), help="default: by the commit")
    parser.add_argument(
        "--since", metavar="COMMIT", help="the change begins after it; default: four hours ago"
    )
    options = parser.parse_args()
    try:
        changed, share = changed_paths(ROOT, options.since), options.share or share_of_commit(ROOT)
    except subprocess.CalledProcessError:
        sys.exit("landing: git cannot list the commits of the change: use a clone, and check --since")
    known = durations.read()
    seconds = {file: known.get(file, durations.DEFAULT_S) for file in slow_files(ROOT)}
    rotating, touched, left = choose(seconds, changed, share)
    report(f"share {share} of {SHARES} of the slow tests (repeat it with --share {share})", rotating, seconds)
    report(f"slow tests that the {len(changed)} changed files touch", touched, seconds)
    if left:
        report("touched, but NOT RUN for lack of time (run them with ./dev test PATH)", left, seconds)
    print(*rotating, *touched, sep="\n")


if __name__ == "__main__":
    main()
