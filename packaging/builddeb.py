"""``./dev deb``: builds the Debian packages cloudverge-client, -server, -heif, -csi and -desktop, for this system.

They fill one virtual environment on the pinned Python. The client has that, our code and the libraries of a mount.
The server adds the other libraries, the servers' programs and the units. The driver for Kubernetes adds its program and
grpcio. The decoder for HEIF has a package of its own, because it is under the GPL. The desktop program runs in the
system's Python. Files that are not generated are in ``debian``, as they are installed.
"""

import email.utils
import gzip
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from string import Template
from typing import Final

import pinnedpython

HERE: Final = Path(__file__).resolve().parent
ROOT: Final = HERE.parent
LOCK: Final = ROOT / "requirements.lock"
PREFIX: Final = Path("usr/lib/cloudverge")
RUNTIME: Final = PREFIX / "python"
PYTHON: Final = RUNTIME / "bin" / f"python{pinnedpython.VERSION}"
LIBRARIES: Final = PREFIX / "lib" / PYTHON.name / "site-packages"
FOR_DEVELOPERS: Final = (
    "include", "lib/*.so", "LIB/config-*", "LIB/*.orig", "LIB/ensurepip", "LIB/venv", "LIB/pydoc_data",
    "LIB/**/__pycache__",
)  # fmt: skip
MAINTAINER: Final = "The CloudVerge authors <packages@cloudverge.invalid>"
SERVER_PROGRAMS: Final = "cloudverge-*"
DRIVER_PROGRAM: Final = "cloudverge-csi"
WRITE_UNITS: Final = (
    "import sys; from cloudverge_cli.commands.unitfolder import write_packaged; write_packaged(sys.argv[1])"
)
WRITE_DESKTOP: Final = (
    "import sys, cloudverge_cli.desktopfiles as files; files.write_desktop_files(sys.argv[1])"
)
FOLDERS: Final = {DRIVER_PROGRAM: "kubernetes", "cloudverge-desktop": "desktop"}


def output(*command: str | Path) -> str:
    """What a program prints. Raises CalledProcessError."""
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def files_in(tree: Path) -> set[Path]:
    """The relative paths of all files and links."""
    return {path.relative_to(tree) for path in tree.rglob("*") if path.is_symlink() or path.is_file()}


def write(path: Path, content: bytes) -> None:
    """Create a file with its folders. A name that ends with .gz gets compressed contents."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(gzip.compress(content, compresslevel=9, mtime=0) if path.suffix == ".gz" else content)


def add_python(tree: Path) -> None:
    """Add the pinned Python, without what only developers need, and a virtual environment that runs in the tree."""
    runtime = tree / RUNTIME
    pinnedpython.install(runtime, "/" / RUNTIME)
    pinnedpython.remove(runtime, *FOR_DEVELOPERS)
    compiled = [path for path in runtime.rglob("*.so*") if not path.is_symlink()]
    output("strip", "--strip-unneeded", tree / PYTHON, *compiled)
    compile_modules(tree, runtime / "lib")
    normalise_modes(runtime)
    (tree / PYTHON).chmod(0o755)
    (tree / PREFIX / "bin").mkdir()
    (tree / PREFIX / "bin" / "python").symlink_to(".." / PYTHON.relative_to(PREFIX))
    place_environment(tree, tree)


def place_environment(tree: Path, root: Path) -> None:
    """Let the environment work when the tree is at ``root``. Without one, Python would load the user's own packages."""
    settings = f"home = {root / PYTHON.parent}\ninclude-system-site-packages = false\n"
    write(tree / PREFIX / "pyvenv.cfg", settings.encode())


def compile_modules(tree: Path, folder: Path) -> None:
    """Users and servers cannot write there, so they would compile each module at each start."""
    output(tree / PYTHON, "-m", "compileall", "-q", "-j0", "-s", tree, "-p", "/", folder)


def normalise_modes(folder: Path) -> None:
    """Let all users read everything in a folder."""
    for path in folder.rglob("*"):
        if not path.is_symlink():
            path.chmod(0o755 if path.is_dir() else 0o644)


def install(uv: str, tree: Path, requirement: str) -> None:
    """Install with the locked versions."""
    options = ("-q", "--only-binary", ":all:", "--link-mode", "copy", "-c", str(LOCK))
    output(uv, "pip", "install", "--python", tree / PREFIX / "bin" / "python", *options, requirement)
    compile_modules(tree, tree / LIBRARIES)


def add_generated(tree: Path, scratch: Path) -> None:
    """Let the installed code write its manual pages, completions and units."""
    programs, share = tree / PREFIX / "bin", tree / "usr/share"
    output(programs / "cv", "install-helper", "--dir", scratch, "--share", share)
    output(programs / "python", "-Pc", WRITE_UNITS, tree)
    (share / "zsh/site-functions").rename(share / "zsh/vendor-completions")
    for page in list(share.glob("man/*/*")):
        write(Path(f"{page}.gz"), page.read_bytes())
        page.unlink()
    for verb in ("mount", "umount"):  # the helpers take the options of these programs
        (share / f"man/man8/{verb}.fuse.cloudverge.8.gz").symlink_to(f"../man1/cv{verb}.1.gz")


def publish_programs(tree: Path) -> None:
    """Give our programs the installed Python and a link in PATH, and delete those of the libraries."""
    for program in list((tree / PREFIX / "bin").iterdir()):
        if program.is_symlink():
            continue
        entry = re.search(rb"from cloudverge_\S+ import (\w+)", program.read_bytes())
        program.unlink()
        if entry is None:
            continue
        program.write_text(
            f"#!/{PREFIX}/bin/python\n{entry[0].decode()}\n\nraise SystemExit({entry[1].decode()}())\n"
        )
        program.chmod(0o755)
        link = tree / ("usr/sbin" if ".fuse." in program.name else "usr/bin") / program.name
        link.parent.mkdir(exist_ok=True)
        link.symlink_to(os.path.relpath(program, link.parent))


def remove_traces(tree: Path) -> None:
    """Delete what the installer has noted about the build."""
    (tree / PREFIX / ".lock").unlink(missing_ok=True)
    for name in ("direct_url.json", "uv_cache.json", "RECORD"):  # without RECORD, pip removes nothing
        for path in (tree / LIBRARIES).glob(f"*.dist-info/{name}"):
            path.unlink()
    normalise_modes(tree / LIBRARIES)


def pack(tree: Path, version: str, target: Path) -> Path:
    """Add the files of ``debian`` and the documents to a tree, and make its package in the folder ``target``."""
    name, architecture = f"cloudverge-{tree.name}", output("dpkg", "--print-architecture")
    shutil.copytree(source := HERE / "debian" / tree.name, tree, symlinks=True, dirs_exist_ok=True)
    for path in (tree / each.relative_to(source) for each in (source, *source.rglob("*"))):
        path.chmod(0o755 if path.is_dir() or path.read_bytes().startswith(b"#!") else 0o644)
    documents = tree / "usr/share/doc" / name
    others = f"\nEach bundled library has its licence in /{LIBRARIES}/NAME.dist-info.\n"
    others += (
        f"Those of Python and its libraries are in /{RUNTIME}/licenses. SQLite is in the public domain.\n"
    )
    if not (documents / "copyright").exists():  # a package with another licence brings its own
        write(documents / "copyright", (ROOT / "LICENSE.txt").read_bytes() + others.encode())
    write(documents / "NEWS.gz", (ROOT / "CHANGELOG.md").read_bytes())
    entry = f"{name} ({version}) unstable; urgency=medium\n\n  * NEWS.gz lists the changes.\n\n"
    write(
        documents / "changelog.gz",
        f"{entry} -- {MAINTAINER}  {email.utils.formatdate(localtime=True)}\n".encode(),
    )
    write(tree / "usr/share/lintian/overrides" / name, (HERE / "debian/lintian-overrides").read_bytes())
    control = tree / "DEBIAN/control"
    control.write_text(
        Template(control.read_text()).substitute(
            version=version,
            architecture=architecture,
            maintainer=MAINTAINER,
            libc=output("getconf", "GNU_LIBC_VERSION").split()[1],  # uv has chosen the wheels for this one
            size=output("du", "-sk", tree).split()[0],
        )
    )
    package = target / f"{name}_{version}_{architecture}.deb"
    output("dpkg-deb", "--root-owner-group", "-Zgzip", "-z4", "--build", tree, package)
    return package


def build(uv: str, scratch: Path) -> list[Path]:
    """Build all packages in an empty folder."""
    client, server, heif, csi, desktop = (
        scratch / name for name in ("client", "server", "heif", "csi", "desktop")
    )
    add_python(client)
    output(uv, "build", "-q", "--wheel", "--python", client / PYTHON, "-b", LOCK, "-o", scratch, ROOT)
    (wheel,) = scratch.glob("*.whl")
    install(uv, client, f"{wheel}[mount]")
    of_client = files_in(client / LIBRARIES)
    install(uv, client, f"{wheel}[csi]")
    with_driver = files_in(client / LIBRARIES)
    install(uv, client, f"{wheel}[embedded]")
    without_heif = files_in(client / LIBRARIES)
    install(uv, client, f"{wheel}[heif]")
    for path in files_in(client / LIBRARIES) - without_heif:
        os.renames(client / LIBRARIES / path, heif / LIBRARIES / path)
    add_generated(client, scratch)
    output(client / PREFIX / "bin/python", "-Pc", WRITE_DESKTOP, desktop / "usr")
    publish_programs(client)
    place_environment(client, Path("/"))
    remove_traces(client)
    remove_traces(heif)
    of_driver = {LIBRARIES / path for path in (files_in(client / LIBRARIES) & with_driver) - of_client}
    for path in of_driver | {path for path in files_in(client) if path.name == DRIVER_PROGRAM}:
        os.renames(client / path, csi / path)
    of_server = {LIBRARIES / path for path in files_in(client / LIBRARIES) - of_client}
    of_server |= {
        path for path in files_in(client) if path.match(SERVER_PROGRAMS) or path.suffix == ".service"
    }
    for path in of_server:
        os.renames(client / path, server / path)
    return [pack(tree, wheel.name.split("-")[1], scratch) for tree in (client, server, heif, csi, desktop)]


def main(uv: str, folder: str) -> None:
    """Replace the packages in ``folder``, so that cloudverge-*.deb names one version.

    The driver and the desktop program have folders of their own there, because that pattern installs a server.
    """
    if not shutil.which("dpkg-deb"):
        sys.exit("dev: the packages can be built only on Debian or Ubuntu")
    os.umask(0o022)
    os.environ.pop("PYTHONPYCACHEPREFIX", None)
    os.environ.pop("PYTHONPATH", None)
    os.environ["PYTHONDONTWRITEBYTECODE"] = (
        "1"  # a module that an import compiles would name the folder of the build
    )
    with tempfile.TemporaryDirectory() as scratch:
        try:
            packages = build(uv, Path(scratch))
        except subprocess.CalledProcessError as error:
            sys.exit(f"{error.stdout}dev: {error.cmd[0]} failed, so no package was built")
        for package in packages:
            target = Path(folder, FOLDERS.get(package.name.partition("_")[0], ""))
            target.mkdir(parents=True, exist_ok=True)
            for old in target.glob(f"{package.name.partition('_')[0]}_*.deb"):
                old.unlink()
            print(shutil.move(package, target))


if __name__ == "__main__":
    main(*sys.argv[1:])
