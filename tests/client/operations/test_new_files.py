"""A file is new from its creation until a minute after its first close, if its program writes it all the time."""

import pytest

from cloudverge_client.operations.newfiles import NewFiles


@pytest.mark.parametrize(
    ("events", "now_s", "is_new"),
    [
        ("created 0; written 50; written 100", 150, True),
        ("created 0; written 50; written 100; closed 110", 170, True),
        ("created 0; written 50; written 100; closed 110", 171, False),
        ("created 0; written 50; closed 50; written 100; closed 100", 120, False),
        ("created 0; written 10; written 100", 100, False),
        ("created 0; written 10; closed 100", 100, False),
        ("written 100; closed 100", 100, False),
    ],
)
def test_a_slow_save_is_new_and_an_edited_old_file_is_not(events, now_s, is_new):
    files = NewFiles()
    for verb, at_s in map(str.split, events.split("; ")):
        getattr(files, verb)(7, int(at_s) * 10**9)
    assert files.just_written(now_s * 10**9, 0, 7) == (7 if is_new else 0)
