"""Measures what a piece of work costs all processes, and appends each result to a file."""

import json
import re
import resource
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from largespace.cluster import Cluster

_STATEMENTS = "select shared_blks_hit + shared_blks_read, query from pg_stat_statements order by 1 desc"


class Meter:
    """A result has CPU seconds and peak MiB by kind of process, and the pages that PostgreSQL has read."""

    def __init__(self, cluster: Cluster, results: Path, files: int) -> None:
        self._cluster, self._results, self._files = cluster, results, files

    def record(self, result: dict) -> None:
        """Print and store one line."""
        line = json.dumps(result | {"files": self._files})
        print(line, flush=True)
        with self._results.open("a") as file:
            print(line, file=file)

    def command(self, name: str, line: str) -> str:
        """Measure a shell line. Returns its output."""
        with self.row(name) as result:
            said = self._cluster.sh(line)
            result["said"] = said[-200:]
        return said

    @contextmanager
    def row(self, name: str) -> Iterator[dict]:
        """Measure the block, which may add to the result. If it fails, the result has an ``error``."""
        self._cluster.sql("select pg_stat_statements_reset()", database="postgres")
        for pid in self._cluster.pids("mount", "metaserver", "web", "chunkserver"):
            with suppress(OSError):
                Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak
        result, before, began = {"name": name}, self._cpu_s(), time.monotonic()
        try:
            yield result
        except Exception as error:
            self.record(result | {"error": repr(error), "mib": self._peaks_mib()})
            raise
        used = {kind: round(each, 2) for kind, each in (self._cpu_s() - before).items()}
        result |= {"cpu_s": round(sum(used.values()), 2), "wall_s": round(time.monotonic() - began, 1)}
        statements = self._cluster.sql(_STATEMENTS, database="postgres")
        result |= {"pages": sum(row[0] for row in statements), "mib": self._peaks_mib(), "cpu_s_by": used}
        self.record(result | {"costliest": " ".join(statements[0][1].split())[:100]})

    def _cpu_s(self) -> Counter:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        sums = Counter(command=usage.ru_utime + usage.ru_stime)
        for kind, seconds in self._cluster.processes().values():
            sums[kind] += seconds
        return sums

    def _peaks_mib(self) -> dict[str, int]:
        peaks: dict[str, int] = {}
        for pid, (kind, _) in self._cluster.processes().items():
            with suppress(OSError):
                found = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
                if found and kind != "postgres":
                    peaks[kind] = max(int(found[1]) // 1024, peaks.get(kind, 0))
        return peaks
