"""The menus of the file managers, and their commands."""

import pytest

from cloudverge_cli.desktop.actions import (
    FREE,
    KEEP,
    LINK,
    SHARE,
    VERSIONS,
    Actions,
    Failed,
    Item,
    Result,
    offered,
)

ACTIONS = Actions("cv")


def commands(steps, answer=lambda command: Result(True)):
    run = [next(steps)]
    while True:
        try:
            run.append(steps.send(answer(run[-1])))
        except StopIteration:
            return [" ".join(command) for command in run]


@pytest.mark.parametrize(
    ("items", "entries"),
    [
        ([Item("/a", "online")], [SHARE, LINK, VERSIONS, KEEP]),
        ([Item("/a", "pinned")], [SHARE, LINK, VERSIONS, FREE]),
        ([Item("/a", "online", is_folder=True)], [SHARE, LINK, VERSIONS, KEEP, FREE]),
        ([Item("/a", "pinned"), Item("/b", "online")], [KEEP, FREE]),
        ([Item("/a", "pinned"), Item("/outside", "")], []),
        ([], []),
    ],
)
def test_the_menu_offers_what_fits_the_selection(items, entries):
    assert offered(items) == entries


def test_freeing_unpins_first_whatever_may_be_pinned():
    items = [Item("/a", "pinned"), Item("/b", "unsent"), Item("/c", "cached")]
    run = commands(ACTIONS.free(items), lambda command: Result(command != ["cv", "unpin", "--", "/b"]))
    assert run == ["cv unpin -- /a", "cv unpin -- /b", "cv evict -- /a /b /c"]


def test_a_large_selection_is_divided_among_commands():
    run = commands(ACTIONS.keep([Item(f"/{number}", "online") for number in range(450)]))
    assert [command.count("/") for command in run] == [200, 200, 50]


def test_an_error_ends_the_action_with_the_message_of_the_command():
    refusal = Result(False, errors=b"still to upload: 1 file\ncv: /a\xff\x1b is in a pinned folder\n")
    with pytest.raises(Failed, match=r"^/a\ufffd\ufffd is in a pinned folder$"):
        commands(ACTIONS.free([Item("/a", "pinned")]), lambda command: refusal)


@pytest.mark.parametrize("address", [b"file:///etc/passwd\n", b"ssh://host\n", b"http://a\nhttp://b\n", b""])
def test_only_the_address_of_a_web_page_is_opened(address):
    with pytest.raises(Failed, match="is not the address of a web page"):
        commands(ACTIONS.share("/a"), lambda command: Result(True, address))
