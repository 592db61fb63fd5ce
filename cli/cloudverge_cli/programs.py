"""Starts the other installed programs: ``cvmount`` and the servers.

Every program is installed with any extra, but runs only with its own. Without it, the program prints one line with
the necessary ``pip install`` instead of a traceback.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import typer

from cloudverge_cli.exits import is_foreign, missing_extra
from cloudverge_cli.running import new_app, run_app
from cloudverge_protocol.loading import load

COMMAND_LINES: Final = "cloudverge_cli.commands.commandline"


def _run(program: str, module: str) -> None:
    with _needing_libraries(program, module):
        main = load(module).main
    main()


def _run_command(program: str) -> None:
    with _needing_libraries(program, COMMAND_LINES):
        sys.exit(run_app(command_app(program), program, sys.argv[1:]))


def command_app(program: str) -> typer.Typer:
    """``cvmount`` or ``cvumount``, whose command line is a function like those of ``cv``."""
    app = new_app()
    app.command()(getattr(load(COMMAND_LINES), program))
    return app


@contextmanager
def _needing_libraries(program: str, module: str) -> Iterator[None]:
    try:
        yield
    except ModuleNotFoundError as error:
        if not is_foreign(error):
            raise
        sys.exit(missing_extra(program, module, error.name))


def auth() -> None:
    """``cloudverge-auth``."""
    _run("cloudverge-auth", "cloudverge_auth.__main__")


def metaserver() -> None:
    """``cloudverge-metaserver``."""
    _run("cloudverge-metaserver", "cloudverge_metaserver.__main__")


def chunkserver() -> None:
    """``cloudverge-chunkserver``."""
    _run("cloudverge-chunkserver", "cloudverge_chunkserver.__main__")


def web() -> None:
    """``cloudverge-web``."""
    _run("cloudverge-web", "cloudverge_web.__main__")


def csi() -> None:
    """``cloudverge-csi``."""
    _run("cloudverge-csi", "cloudverge_csi.__main__")


def cvmount() -> None:
    """``cvmount``."""
    _run_command("cvmount")


def cvumount() -> None:
    """``cvumount``."""
    _run_command("cvumount")


def fstab() -> None:
    """``mount.fuse.cloudverge``."""
    _run("mount.fuse.cloudverge", "cloudverge_cli.commands.mounthelper")


def umount() -> None:
    """``umount.fuse.cloudverge``."""
    _run("umount.fuse.cloudverge", "cloudverge_cli.commands.umounthelper")
