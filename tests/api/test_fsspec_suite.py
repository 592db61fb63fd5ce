"""The tests that fsspec provides for each filesystem."""

import pytest
from fsspec.tests import abstract

from cloudverge_client.fsspec import CloudVergeFileSystem

pytestmark = pytest.mark.slow


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, options):
        return CloudVergeFileSystem(**options)

    @pytest.fixture
    def fs_path(self, space_name, folder):
        return f"{space_name}/{folder}"


class TestCopy(abstract.AbstractCopyTests, Fixtures):
    pass


class TestGet(abstract.AbstractGetTests, Fixtures):
    pass


class TestPut(abstract.AbstractPutTests, Fixtures):
    pass


class TestOpen(abstract.AbstractOpenTests, Fixtures):
    pass


class TestPipe(abstract.AbstractPipeTests, Fixtures):
    pass
