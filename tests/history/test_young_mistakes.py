"""``cv restore PATH`` takes back a mistake that has destroyed contents in their first minute."""

import subprocess

import pytest

from tests.fixtures.cluster import program
from tests.history.conftest import ask

pytestmark = pytest.mark.slow

# Each mistake, with the path that the user restores.
MISTAKES = {
    "rm d/doc": "d/doc",
    ": > d/doc": "d/doc",
    "echo other > d/doc": "d/doc",
    "echo other > d/new && mv d/new d/doc": "d/doc",
    "mv d/doc d/doc~ && echo other > d/doc && rm d/doc~": "d/doc",
    "rm d/*": "d",
    "rm -r d": "d",
}


@pytest.mark.parametrize("is_other_device", [False, True])
def test_confirmed_contents_come_back_after_one_mistake(cluster, is_other_device):
    mount = cluster.mount()
    other = cluster.mount(user=mount.user) if is_other_device else mount
    for number, (mistake, path) in enumerate(MISTAKES.items()):
        doc = mount / f"{number}/d/doc"
        doc.parent.mkdir(parents=True)
        for text in ("an earlier save", mistake):
            doc.write_text(text)
            mount.sync()
        subprocess.run(["sh", "-c", mistake], cwd=other / str(number), check=True, timeout=60)
        other.sync()
        assert is_other_device or not ask(mount, "trash")["deleted"]
        program("cv", "restore", mount / f"{number}/{path}")
        assert doc.read_text() == mistake
