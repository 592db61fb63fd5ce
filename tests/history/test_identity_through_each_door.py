"""The rows of "The identity of a file" hold in a mount, on the page, for apps and in the Python API.

Each door does its steps without a pause, so they lie within the two seconds of a save.
"""

import contextlib
import itertools
import os

import httpx
import pytest

from cloudverge_client import connect
from tests.fixtures.cluster import Cluster
from tests.fixtures.device import Device
from tests.history.randomrun.users import App, Page
from tests.web.browsing import PASSWORD, Visitor, web_server

pytestmark = pytest.mark.timeout(300)

# The old files f and s each have a link. After the steps, these links give what f or s had, "new", or nothing.
ROWS = {
    "write f": ("new", "s"),
    "move s f": ("s", None),
    "move s f; move f s": (None, "s"),
    "move f g; write f": ("new", "s"),
    "write t; move f g; move t f": ("new", "s"),
    "move f g; move s f": ("f", "s"),
    "write s; move f g; move s f": ("f", "new"),
    "move f g; elsewhere f": ("f", "s"),
    "remove f; write f": (None, "s"),
    "write f; remove f; write f": (None, "s"),
    "write t; write f; remove f; move t f": (None, "s"),
}
IN_A_MOUNT = {
    "unlink f; write f": ("new", "s"),
    "write f; unlink f; write f": ("new", "s"),
    "link f g; write t; move t g": ("f", "s"),
}
FOLDERS = (f"/{number}" for number in itertools.count())


class InMount:
    def __init__(self, cloud):
        self._cloud = cloud

    def write(self, path, data):
        (self._cloud / path[1:]).write_bytes(data)

    def move(self, path, to):
        (self._cloud / path[1:]).replace(self._cloud / to[1:])

    def remove(self, path):
        self.move(path, f"/.Trash-{os.getuid()}/files/{path.replace('/', '-')}")

    def unlink(self, path):
        (self._cloud / path[1:]).unlink()

    def link(self, path, to):
        os.link(self._cloud / path[1:], self._cloud / to[1:])


@contextlib.contextmanager
def as_device(device):
    with pytest.MonkeyPatch.context() as patch:
        for name, value in device.environment.items():
            patch.setenv(name, value)
        yield


class InPython:
    """The API closes an idle space. To open it again, each call must find the sign-in of the device."""

    def __init__(self, space, device):
        self.write, self.move, self.remove = (
            as_device(device)(call) for call in (space.write_bytes, space.rename, space.remove)
        )


class Ann:
    """One user with all doors. ``other`` is a further device."""

    def __init__(self, stack):
        self.cluster = stack.enter_context(contextlib.closing(Cluster(1, 1)))
        self.cluster.up()
        url = stack.enter_context(web_server(self.cluster))
        self.other = stack.enter_context(Visitor(url, "ann")).sign_up()
        self.browser = stack.enter_context(Visitor(url, "ann"))
        signed = self.browser.post("/sign-in", data={"user": "ann", "password": PASSWORD, "next": "/"})
        self.browser.home = signed.url.path
        app = httpx.Client(base_url=url, auth=("ann", self.other.new_password()), timeout=60)
        self.device = self.new_device()
        self.cloud = stack.enter_context(self.device.mounted())
        with as_device(self.device):
            space = stack.enter_context(connect("ann", server=self.cluster.report["auth_url"]))
        self.doors = {
            "mount": InMount(self.cloud),
            "page": Page(self.browser),
            "app": App(stack.enter_context(app)),
            "python": InPython(space, self.device),
        }

    def new_device(self):
        device = Device(self.cluster.new_path("home"))
        login = "login", "--server", self.cluster.report["auth_url"], "--user", "ann", "--password-stdin"
        device.run("cv", *login, typed=f"{PASSWORD}\n")
        return device

    def folder_with(self, *names):
        """A new folder with old files, which contain their names."""
        folder = next(FOLDERS)
        self.other.do("new-folder", name=folder[1:]).raise_for_status()
        for name in names:
            self.other.upload(f"{folder[1:]}/{name}", name.encode()).raise_for_status()
        self.age(folder)
        return folder

    def age(self, folder):
        parent = f"select ino from meta.dentries where name = '{folder[1:]}'"
        files = f"select ino from meta.dentries where parent = ({parent})"
        self.cluster.sql(
            f"update meta.inodes set btime_ns = btime_ns - 3600 * 10::bigint ^ 9 where ino in ({files})"
        )
        self.cluster.sql("update meta.spaces set revision = revision + 1")

    def link(self, path):
        return self.other.link(path[1:])

    def behind(self, link):
        self.device.cv("sync", self.cloud)
        answer = httpx.get(f"{link}/file", trust_env=False)
        return None if answer.status_code == 404 else answer.raise_for_status().text

    def reused_name(self):
        """A path with a link and two versions, and the link. The snapshot "earlier" has a private file there."""
        folder = self.folder_with("passport")
        path, page = f"{folder}/scan", Page(self.other)
        page.move(f"{folder}/passport", path)
        self.device.cv("snapshot", self.cloud / folder[1:], "earlier")
        self.doors["python"].move(path, f"{folder}/passport")
        for text in (b"menu", b"menu 2"):
            page.write(path, text)
        return path, self.link(path)


@pytest.fixture(scope="module")
def ann():
    with contextlib.ExitStack() as stack:
        yield Ann(stack)


@pytest.mark.parametrize("door", ["mount", "page", "app", "python"])
def test_each_row_about_the_identity_of_a_file_holds_through_each_door(ann, door):
    rows = {steps: row for steps, row in ROWS.items() if door != "page" or not steps.startswith("move s f")}
    rows |= IN_A_MOUNT if door == "mount" else {}  # and the page moves no file over another one
    found = {}
    for steps in rows:
        folder = ann.folder_with("f", "s")
        links = ann.link(f"{folder}/f"), ann.link(f"{folder}/s")
        for verb, *names in map(str.split, steps.split("; ")):
            paths = [f"{folder}/{name}" for name in names]
            if verb == "elsewhere":
                Page(ann.other).write(*paths, b"new")
            else:
                getattr(ann.doors[door], verb)(*paths, *([b"new"] if verb == "write" else []))
        found[steps] = tuple(map(ann.behind, links))
    assert found == rows


def test_a_slow_save_keeps_the_link(ann):
    folder = ann.folder_with("f")
    link, here = ann.link(f"{folder}/f"), ann.cloud / folder[1:]
    with (here / "t").open("wb", buffering=0) as file:
        file.write(b"new")
        os.fsync(file.fileno())
        ann.age(folder)
        (here / "f").rename(here / "f~")
        (here / "t").rename(here / "f")
    assert ann.behind(link) == "new"


@pytest.mark.parametrize("door", ["page", "app"])
def test_a_restore_in_place_keeps_a_link_only_for_a_version_of_its_own_file(ann, door):
    (path, link), user = ann.reused_name(), ann.doors[door]
    for text, behind in ((b"menu", "menu"), (b"passport", None)):
        user.restore(path, next(key for key, data in user.versions(path).items() if data == text))
        assert (ann.other.read(path[1:]).content, ann.behind(link)) == (text, behind)


def test_the_page_marks_another_file_and_says_that_its_restore_has_ended_the_links(ann):
    path, _ = ann.reused_name()
    assert ann.browser.get(ann.browser.home + path).text.count("another file that had this name") == 1
    *_, own, other = ann.browser.versions(path[1:])
    assert "have ended" not in ann.browser.do("restore", path[1:], item=own).text
    assert (
        "all shares and links of that one have ended" in ann.browser.do("restore", path[1:], item=other).text
    )


def test_the_command_restores_another_file_only_by_its_time_and_names_the_links_that_end(ann):
    path, link = ann.reused_name()
    device, file = ann.device, ann.cloud / path[1:]
    assert [each["is_other_file"] for each in device.json("history", file)] == [False, False, True]
    assert device.cv("history", file).splitlines()[-1].endswith("another file")
    device.cv("restore", file)
    assert ann.behind(link) == "menu"
    with file.open("ab"):
        assert "a program writes it" in device.attempt("cv", "restore", file, "--at", "earlier").stderr
    assert ann.behind(link) == "menu"
    assert f"to {path[1:]} has ended" in device.attempt("cv", "restore", file, "--at", "earlier").stderr
    assert (file.read_text(), ann.behind(link)) == ("passport", None)
    assert "other files had this name" in device.attempt("cv", "restore", file).stderr
    assert file.read_text() == "passport"


def snapshot_of(ann, here):
    ann.device.cv("sync", ann.cloud)
    ann.device.cv("snapshot", here, name := f"before-{next(FOLDERS)[1:]}")
    return name


def texts_in(here):
    return {each.name: each.read_text() for each in here.iterdir()}


@pytest.mark.parametrize("is_old", [False, True])
def test_an_undo_of_a_save_with_a_backup_keeps_the_link(ann, is_old):
    folder = ann.folder_with("f")
    link, here = ann.link(f"{folder}/f"), ann.cloud / folder[1:]
    since = snapshot_of(ann, here)
    (here / "f").rename(here / "f~")
    (here / "f").write_text("new")
    assert ann.behind(link) == "new"
    if is_old:
        os.utime(here / "f", (1, 1))
        ann.age(folder)
    ann.device.cv("undo", here, "--since", since, "--yes")
    assert (texts_in(here), ann.behind(link)) == ({"f": "f"}, "f")


def test_the_renames_of_an_undo_are_no_save(ann):
    folder = ann.folder_with("menu")
    link, here = ann.link(f"{folder}/menu"), ann.cloud / folder[1:]
    (here / "scan").write_text("passport")
    since = snapshot_of(ann, here)
    (here / "scan").rename(here / "passport")
    ann.device.cv("sync", ann.cloud)
    Page(ann.other).move(f"{folder}/menu", f"{folder}/scan")
    ann.device.cv("undo", here, "--since", since, "--yes")
    assert (texts_in(here), ann.behind(link)) == ({"menu": "menu", "scan": "passport"}, "menu")


def test_an_undo_names_the_links_that_it_ends(ann):
    folder = ann.folder_with()
    here = ann.cloud / folder[1:]
    since = snapshot_of(ann, here)
    Page(ann.other).write(f"{folder}/f", b"new")
    ann.link(f"{folder}/f")
    told = ann.device.attempt("cv", "undo", here, "--since", since, "--yes").stderr
    assert f"to {folder[1:]}/f has ended" in told


@pytest.mark.parametrize("scope", ["both", "public"])
def test_an_undo_writes_no_earlier_state_into_a_file_that_has_another_link_by_now(ann, scope):
    private, public = ann.folder_with("draft"), ann.folder_with("pub")
    link, draft = ann.link(f"{public}/pub"), ann.cloud / private[1:] / "draft"
    own, since = ann.link(f"{private}/draft"), snapshot_of(ann, ann.cloud)
    draft.write_text("redacted")
    pub = draft.replace(ann.cloud / public[1:] / "pub")
    assert ann.behind(link) == "redacted"
    done = ann.device.attempt(
        "cv", "undo", ann.cloud if scope == "both" else pub.parent, "--since", since, "--yes"
    )
    if scope == "both":
        assert (done.returncode, draft.read_text(), pub.read_text()) == (0, "draft", "pub")
        assert (ann.behind(own), ann.behind(link)) == ("draft", None)
    else:
        assert ann.behind(link) == "redacted"
        assert "pub: it has become another file" in done.stdout + done.stderr


def test_an_undo_gives_no_earlier_state_to_a_hard_link_that_was_made_since(ann):
    private, public = ann.folder_with("draft"), ann.folder_with()
    draft, since = ann.cloud / private[1:] / "draft", snapshot_of(ann, ann.cloud)
    draft.write_text("redacted")
    os.link(draft, ann.cloud / public[1:] / "pub")
    ann.device.cv("sync", ann.cloud)
    link = ann.link(f"{public}/pub")
    ann.device.cv("undo", draft.parent, "--since", since, "--yes")
    assert (draft.read_text(), ann.behind(link)) == ("draft", "redacted")


def test_a_restore_writes_no_earlier_state_into_a_hard_link_that_has_replaced_another_file(ann):
    folder = ann.folder_with("secret", "pub")
    link, here = ann.link(f"{folder}/pub"), ann.cloud / folder[1:]
    os.link(here / "secret", here / "x")
    since = snapshot_of(ann, here)
    (here / "secret").write_text("redacted")
    (here / "secret").replace(here / "pub")
    ann.device.cv("restore", here / "x", "--at", since)
    assert ((here / "x").read_text(), ann.behind(link)) == ("secret", "redacted")
