"""The comparison of signatures accepts the changes that keep programs working, and no others."""

import pytest

from tests.releases.pythonnames import signature_lines


def released(path, mode="r", *, parents=False): ...


async def awaited(path, mode="r", *, parents=False): ...


def lost_lines(function):
    return set(signature_lines("f", released)) - set(signature_lines("f", function))


@pytest.mark.parametrize(
    "function",
    [
        lambda path, mode="r", size=0, *, parents=False, new=None, **more: None,
        lambda path="", mode="r", *, parents=False: None,
        lambda path, mode="r", parents=False: None,
    ],
)
def test_a_compatible_signature_has_all_released_lines(function):
    assert lost_lines(function) == set()


@pytest.mark.parametrize(
    "function",
    [
        lambda path, mode="r", *, parents=False, new: None,
        lambda path, size=0, mode="r", *, parents=False: None,
        lambda name, mode="r", *, parents=False: None,
        lambda path, /, mode="r", *, parents=False: None,
        lambda path, *, mode="r", parents=False: None,
        lambda path, mode="rb", *, parents=False: None,
        lambda path, mode="r": None,
        awaited,
    ],
)
def test_a_signature_that_breaks_a_program_lacks_a_released_line(function):
    assert lost_lines(function)
