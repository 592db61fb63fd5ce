"""A process has ended when nothing of it is left that could have a file open."""

import subprocess
import sys
from pathlib import Path

from cloudverge_host.processes import start_time
from tests.fixtures.waiting import wait_until

MAIN_THREAD_ENDS_FIRST = """
import ctypes, os, threading
threading.Thread(target=lambda: (os.read(0, 1), os._exit(0))).start()
ctypes.CDLL(None).pthread_exit(None)
"""


def test_a_process_runs_until_its_last_thread_has_ended():
    with subprocess.Popen([sys.executable, "-c", MAIN_THREAD_ENDS_FIRST], stdin=subprocess.PIPE) as process:
        stat = Path(f"/proc/{process.pid}/stat")
        wait_until(lambda: ") Z " in stat.read_text(), 30, "the main thread ends")
        assert start_time(process.pid)
        process.stdin.close()
        wait_until(lambda: not start_time(process.pid), 30, "the process ends")
        assert stat.exists()  # a zombie does not count
