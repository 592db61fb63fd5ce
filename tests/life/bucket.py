"""The bucket of the life test, in Garage. Contents move there as soon as their chunk is sealed."""

import contextlib
import json
import shlex
import tempfile
from pathlib import Path
from unittest import mock

from tests.buckets.site import NAME, store_of
from tests.fixtures import garage
from tests.fixtures.clock import Clock
from tests.fixtures.seaweed import BUCKET

STORE_DATE_S = 1_104_537_600  # 2005


@contextlib.contextmanager
def store_in_the_past():
    """Garage refuses requests that are a day older than its date, and accepts all later ones."""
    with tempfile.TemporaryDirectory(prefix="cv-clock-", dir="/tmp") as folder:
        clock, program = Clock(Path(folder)), Path(folder, "garage")
        true_s = Path(folder).stat().st_mtime  # the kernel's date
        clock.advance(STORE_DATE_S - int(true_s), only_the_date=True)
        words = [
            "/usr/bin/env",
            *(f"{name}={value}" for name, value in clock.environment.items()),
            garage.GARAGE,
        ]
        program.write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n')
        program.chmod(0o755 if Path(garage.GARAGE).exists() else 0o644)
        with mock.patch.object(garage, "GARAGE", str(program)), garage.garage() as s3:
            yield s3


class Bucket:
    def __init__(self, machine, s3):
        self._machine, self._store = machine, store_of(s3, "cloud")
        machine.cv(
            "bucket", "add", NAME, f"s3://{BUCKET}/cloud", *s3.options, "--after", "0", "--settle", "0"
        )
        machine.up()  # its report now has the gateway

    def objects(self):
        """The version of each object, as the provider sees it."""
        return {each["path"]: each["e_tag"] for each in self._store.list().collect()}

    def limit(self, size):
        self._machine.cv("bucket", "add", NAME, "--size", size)

    def adopt(self):
        self._machine.cv("bucket", "adopt", NAME, "--yes")

    @staticmethod
    def has(device, path):
        return f"bucket {NAME}" in device.try_cv("doctor", device.path(path)).stdout

    @staticmethod
    def is_only_read_by(machine):
        return [each["state"] for each in json.loads(machine.cv("bucket", "list", "--json"))] == ["read-only"]
