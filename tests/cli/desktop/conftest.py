"""The menus lead to the web page, so their cluster has one."""

import contextlib

import pytest

from tests.fixtures.cluster import Cluster


@pytest.fixture
def cluster():
    with contextlib.closing(Cluster(1, 1, {"CLOUDVERGE_WEB": "yes"})) as made:
        made.up()
        yield made
