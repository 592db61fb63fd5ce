"""The media types of names and paths that look like URLs."""

import pytest

from cloudverge_client.api.thumbnails import is_picture
from cloudverge_wire.mediatypes import type_of


@pytest.mark.parametrize(
    "name",
    [
        "Re: photo #12.jpg",
        "Meeting: who?.jpg",
        "data:a,b.jpg",
        "/[2024] Trip/a.jpg",
        "//[x]/a.jpg",
        "/a：b.jpg",
    ],
)
def test_a_name_is_not_read_as_a_url(name):
    assert type_of(name) == "image/jpeg"
    assert is_picture(name.encode())
