"""Run the workloads as another user, while a child process stays root to remount and to drop the kernel's caches."""

import contextlib
import multiprocessing
import multiprocessing.popen_fork  # the workloads need it later, when this Python's library may be out of reach
import os
import pwd
import signal


def serve(connection):
    with contextlib.suppress(EOFError):
        while True:
            function, args = connection.recv()
            try:
                function(*args)
                connection.send(None)
            except Exception as error:
                connection.send(f"{type(error).__name__}: {error}")


def become(name):
    """Become this user for good: FUSE also checks the real and saved ids. Returns ``as_root(function, *args)``."""
    ours, theirs = multiprocessing.Pipe()
    if os.fork() == 0:
        try:
            ours.close()
            serve(theirs)
        finally:
            os._exit(0)
    theirs.close()
    user = pwd.getpwnam(name)
    os.setgroups([])
    os.setgid(user.pw_gid)
    os.setuid(user.pw_uid)
    os.chdir("/")
    os.environ["HOME"] = user.pw_dir

    def as_root(function, *args):
        # A time limit that struck between request and answer would leave the answer to the next request.
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGALRM})
        try:
            ours.send((function, args))
            error = ours.recv()
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGALRM})
        if error:
            raise RuntimeError(error)

    return as_root
