"""Seconds from a fresh clone to a file that is saved in the mount, for an earlier commit and for HEAD.

    python3 bench/setup.py [--before COMMIT]

Each starts with empty caches of pip and uv, and has its own data folders. System packages that are missing are
installed by ./dev and count for the commit that needs them, so install PostgreSQL first. HEAD runs first, so that it
gains nothing from what the other has installed, or has brought into the caches of the kernel or of a package proxy.
"""

import argparse
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]


def environment(home):
    """That of a user who has never run ./dev. The settings for package indexes stay."""
    env = {
        name: value for name, value in os.environ.items() if not name.startswith(("CLOUDVERGE_", "PYTHON"))
    }
    env["PATH"] = os.pathsep.join(part for part in os.get_exec_path() if Path(part).parent.name != ".venv")
    env |= {f"XDG_{kind.upper()}_HOME": str(home / kind) for kind in ("config", "cache", "state", "data")}
    config = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config")
    (home / "config").mkdir()
    for tool in ("pip", "uv"):
        env[f"{tool.upper()}_CACHE_DIR"] = str(home / "cache" / tool)
        if (config / tool).exists():
            (home / "config" / tool).symlink_to(config / tool)
    return env | {"CLOUDVERGE_DATA_DIR": str(home / "cluster")}


def children_cpu_s():
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def measure(commit):
    """Prints the figures of one commit, and returns its seconds."""
    home = Path(tempfile.mkdtemp(prefix="cv-setup-"))
    clone, cloud, env = home / "clone", home / "cloud", environment(home)
    subprocess.run(["git", "clone", "-q", "--no-checkout", ROOT, clone], check=True)
    subprocess.run(["git", "-C", clone, "checkout", "-q", commit], check=True)
    quiet = {"cwd": clone, "env": env, "stdout": subprocess.DEVNULL}
    try:
        started, cpu_before = time.monotonic(), children_cpu_s()
        subprocess.run(["./dev", "mount", cloud], check=True, **quiet)
        with open(cloud / "first.txt", "w") as file:
            file.write("saved\n")
            file.flush()
            os.fsync(file.fileno())
        seconds = time.monotonic() - started
        assert os.path.ismount(cloud)
        size = int(subprocess.check_output(["du", "-sm", clone / ".venv"]).split()[0])
        cpu = children_cpu_s() - cpu_before
        print(
            f"{commit[:7]}  {seconds:6.1f} s   CPU without the servers {cpu:5.1f} s   .venv {size} MiB",
            flush=True,
        )
    finally:
        if os.path.ismount(cloud):
            subprocess.run([clone / ".venv/bin/cvumount", cloud], **quiet)
        if (home / "cluster").exists():
            subprocess.run([clone / ".venv/bin/cv", "down", "--force"], **quiet)
        if os.path.ismount(cloud):
            print(f"{cloud} is still mounted: unmount it, then remove {home}", file=sys.stderr)
        else:
            shutil.rmtree(home)
    return seconds


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--before", default="b9b78ce", metavar="COMMIT", help="the commit to compare with")
    names = ["HEAD", parser.parse_args().before]
    commits = subprocess.check_output(["git", "-C", ROOT, "rev-parse", *names], text=True).split()
    now, before = map(measure, commits)
    print(f"ratio    {now / before:6.2f}")


if __name__ == "__main__":
    main()
