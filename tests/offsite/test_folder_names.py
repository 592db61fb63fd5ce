"""Each space gets a folder of its own in an export, whatever its name."""

import itertools
import os

from cloudverge_offsite.exporting import STAGING
from cloudverge_offsite.namespace import folder_names

LONG = "\U0001f600" * 64
NAMES = ("a", "a (1)", "a (2)", "a (1) (3)", "a/b", "a_b (1)", ".", "..", "", STAGING, "lost+found", LONG)


def test_any_names_give_folders_that_can_be_made_side_by_side():
    for names, deleted in itertools.product(itertools.product(NAMES, repeat=4), ((), (1,))):
        labels = folder_names(dict(enumerate(names, 1)), deleted).values()
        assert len({*labels} - {"", ".", "..", STAGING, "lost+found"}) == 4, names
        assert all("/" not in each and len(os.fsencode(each)) <= 255 for each in labels), names


def test_a_space_keeps_its_name_unless_another_folder_needs_it():
    names = {1: "ann", 2: "dup", 3: "dup", 4: "dup (3)", 5: "dup (9)", 6: "ann", 7: LONG}
    assert folder_names(names, {6}) == {
        1: "ann",
        2: "dup (2)",
        3: "dup (3)",
        4: "dup (3) (4)",
        5: "dup (9)",
        6: "ann (6)",
        7: f"{LONG[:62]} (7)",
    }
