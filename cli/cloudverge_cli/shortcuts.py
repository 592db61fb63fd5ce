"""Runs ``cv sync [PATH]`` and ``cv status [PATH]`` without typer's parser.

The mount answers them in milliseconds. Finding the installed verbs and building typer's parser, which loads pydantic,
takes many times as long. A line without options needs no parser, so this module calls the function that typer would
call. It decides before the work begins, and never passes on a command that has begun: a second attempt could hide the
failure of the first one.
"""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cloudverge_cli.exits import INTERRUPTED, complain, is_foreign, missing_extra, print_any_name, report
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.loading import load

# Each module has a function with the name of the verb. It takes ``path``, and fails only by raising our errors.
SHORTCUTS: Final = {"sync": "cloudverge_cli.commands.syncing", "status": "cloudverge_cli.commands.status"}


def run_shortcut(arguments: Sequence[str]) -> int | None:
    """The exit code; None if the line needs the parser. Then nothing has been done."""
    verb, *paths = arguments or [""]
    if verb not in SHORTCUTS or len(paths) > 1 or any(not path or path.startswith("-") for path in paths):
        return None
    print_any_name()
    try:
        getattr(load(SHORTCUTS[verb]), verb)(path=Path(paths[0]) if paths else None)
    except KeyboardInterrupt:
        return INTERRUPTED
    except ModuleNotFoundError as error:
        if not is_foreign(error):
            raise
        return complain("cv", missing_extra(f"cv {verb}", SHORTCUTS[verb], error.name), 1)
    except BrokenPipeError:
        return _end_without_reader()
    except (CloudVergeError, OSError) as error:
        return report("cv", error)
    return 0


def _end_without_reader() -> int:
    """End silently with 1, as typer does. Otherwise Python would complain when it flushes the pipe at the exit."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    for stream in filter(None, (sys.stdout, sys.stderr)):
        os.dup2(nowhere, stream.fileno())
    return 1
