"""The new names of a folder are found by comparing it with its former listing."""

from cloudverge_client.otherdevices.foreignevents import Place
from cloudverge_client.otherdevices.formerlistings import FormerListing, FormerListings


def test_names_that_this_device_has_made_meanwhile_are_not_new():
    listings = FormerListings()
    listings.folders[5] = FormerListing(0, frozenset({b"old", b"gone"}))
    listings.note_own([(5, b"own"), (6, b"theirs")])
    assert listings.new_in(5, {b"old", b"own", b"theirs"}) == [Place(5, b"theirs")]


def test_a_folder_that_was_not_listed_has_no_known_new_names():
    listings = FormerListings()
    listings.folders[5] = FormerListing(0, None)
    assert listings.new_in(5, {b"any"}) is None
