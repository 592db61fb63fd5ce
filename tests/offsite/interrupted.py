"""``python interrupted.py SIGNAL MODULE:FUNCTION N ARGUMENTS``: ``cv``, which gets a signal before the Nth call."""

import functools
import inspect
import itertools
import os
import pkgutil
import signal
import sys

from cloudverge_cli.main import main

if __name__ == "__main__":
    _, name, place, number, *arguments = sys.argv
    module, _, path = place.partition(":")
    above, _, last = path.rpartition(".")
    owner, calls = pkgutil.resolve_name(f"{module}:{above}"), itertools.count(1)
    original = inspect.getattr_static(owner, last)

    @functools.wraps(original)
    def counted(*given, **named):
        if next(calls) == int(number):
            os.kill(os.getpid(), signal.Signals[name])
        return original(*given, **named)

    setattr(owner, last, counted)
    sys.argv = ["cv", *arguments]
    main()
