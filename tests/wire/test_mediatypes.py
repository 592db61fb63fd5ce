"""The media types of names that look like URLs."""

from cloudverge_client.api.thumbnails import is_picture
from cloudverge_wire.mediatypes import type_of


def test_a_name_is_not_read_as_a_url():
    assert type_of("Re: invoice #12.pdf") == "application/pdf"
    assert type_of("data:a,notes.jpg") == "image/jpeg"
    assert is_picture(b"Meeting: who?.jpg")
