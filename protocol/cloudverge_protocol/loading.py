"""Imports the code of one of our programs with less work. Libraries must not use this: it affects the whole process.

Modules stay until the process ends, so the garbage collector need not examine them: neither while they load, nor at
the exit. And some libraries import others only because these are installed.
"""

import gc
import importlib
import sys
from collections.abc import Iterable
from types import ModuleType
from typing import Final

_UNUSED: Final = ("rich", "httpx._main")  # structlog's coloured tracebacks, and the command of httpx


def load(module: str, without: Iterable[str] = _UNUSED) -> ModuleType:
    """Import a module as if those of ``without`` were not installed. Later imports find them again."""
    if module in sys.modules:
        return importlib.import_module(module)
    hidden = [name for name in without if name not in sys.modules]
    collects = gc.isenabled()
    sys.modules.update(dict.fromkeys(hidden))  # type: ignore[arg-type]  # None makes an import fail
    gc.disable()
    try:
        return importlib.import_module(module)
    finally:
        for name in hidden:
            del sys.modules[name]
        gc.freeze()
        if collects:
            gc.enable()


def load_server(module: str) -> ModuleType:
    """``load`` for a program that runs on asyncio alone, and makes no requests with HTTP/2."""
    load("httpcore", without=("trio", "h2"))
    if "uvicorn" not in sys.modules:
        _load_uvicorn_without_its_command()
    return load(module)


def _load_uvicorn_without_its_command() -> None:
    """The command brings click and multiprocessing. The package takes three names from it, so it cannot be hidden."""
    command = sys.modules["uvicorn.main"] = ModuleType("uvicorn.main")
    vars(command).update(Server=None, main=None, run=None)
    try:
        package = load("uvicorn")
    finally:
        del sys.modules["uvicorn.main"]
    vars(package).update(Server=load("uvicorn.server").Server)
