"""A guest who may change a folder restores what lay in it since the grant, and sees no other history."""

import re

import httpx
import pytest

from cloudverge_protocol.moments import DELETED, at_moment
from tests.fixtures.cluster import program, try_program
from tests.web.browsing import mount_of


def share(ann, bob, **how):
    ann.share("shared", bob.name, **({"rw": "1"} | how))
    return bob.enter(f"shared ({ann.name})")


def assert_out_of_reach(bob, item):
    """Neither by its number in an address, nor in a restore."""
    assert bob.get(f"/raw/{bob.space}/x?item={item}").status_code == 404
    bob.post(f"/trash/{bob.space}", data={"item": f"{b'/stolen'.hex()}.{item}"})
    bob.do("restore", "stolen", item=item)
    assert "stolen" not in bob.listed()


def item_of(visitor, path):
    return visitor.trash()[path].partition(".")[2]


def test_a_guest_restores_deleted_files_folders_and_versions(ann, bob):
    for name in ("plan.txt", "docs/deep/a", "docs/b", "hers"):
        ann.upload(f"shared/{name}", name.encode())
    share(ann, bob)
    bob.upload("plan.txt", b"spoilt")
    (version,) = bob.versions("plan.txt")
    assert bob.get(f"/raw/{bob.space}/plan.txt?item={version}").content == b"plan.txt"
    bob.do("restore", "plan.txt", item=version)
    bob.do("delete", "docs")
    ann.do("delete", "shared/hers")
    assert sorted(bob.trash()) == ["/docs", "/hers"]
    bob.post(f"/trash/{bob.space}", data={"item": list(bob.trash().values())})
    for name in ("plan.txt", "docs/deep/a", "docs/b", "hers"):
        assert bob.read(name).content == ann.read(f"shared/{name}").content == name.encode()


def test_a_guest_sees_the_rest_of_a_replaced_folder_only_if_it_was_deleted_since_the_grant(ann, bob):
    for name in ("docs/secret", "docs/plan"):
        ann.upload(f"shared/{name}", name.encode())
    ann.do("delete", "shared/docs/secret")
    share(ann, bob).do("delete", "docs")
    bob.upload("docs/new", b"new")
    assert sorted(ann.trash()) == ["/shared/docs/plan", "/shared/docs/secret"]
    assert list(bob.trash()) == ["/docs/plan"]
    bob.post(f"/trash/{bob.space}", data={"item": list(bob.trash().values())})
    assert bob.read("docs/plan").content == b"docs/plan"


def test_a_guest_sees_nothing_from_before_the_grant(ann, bob):
    for name in ("gone", "sub/gone", "sub/stays", "file"):
        ann.upload(f"shared/{name}", b"secret")
    ann.upload("shared/file", b"harmless")
    for name in ("gone", "sub/gone"):
        ann.do("delete", f"shared/{name}")
    items = [item_of(ann, "/shared/gone"), item_of(ann, "/shared/sub/gone"), *ann.versions("shared/file")]
    share(ann, bob)
    assert (bob.trash(), bob.versions("file")) == ({}, [])
    bob.do("delete", "sub")
    bob.post(f"/trash/{bob.space}", data={"item": bob.trash()["/sub"]})
    assert bob.listed("sub") == ["stays"]
    for item in items:
        assert_out_of_reach(bob, item)


def test_a_guest_sees_nothing_that_lay_outside(ann, bob):
    for name in ("shared/lent", "private/gone", "private/file", "beside"):
        ann.upload(name, b"secret")
    share(ann, bob)
    ann.upload("private/file", b"harmless")
    ann.do("move", "shared/lent", folder="/", name="lent")
    ann.upload("lent", b"secret of outside")
    ann.upload("lent", b"harmless")
    for name in ("private/gone", "beside"):
        ann.do("delete", name)
    items = [
        item_of(ann, "/private/gone"),
        item_of(ann, "/beside"),
        *ann.versions("private/file"),
        ann.versions("lent")[0],
    ]
    for name in ("private", "lent"):
        ann.do("move", name, folder="/shared", name=name)
    assert (bob.trash(), bob.versions("private/file")) == ({}, [])
    assert b"secret of outside" not in [
        bob.get(f"/raw/{bob.space}/x?item={each}").content for each in bob.versions("lent")
    ]
    for item in items:
        assert_out_of_reach(bob, item)


def test_a_hard_link_gives_a_guest_no_later_contents(ann, bob, cluster):
    ann.upload("shared/a", b"harmless")
    share(ann, bob)
    mount = mount_of(cluster, ann.name)
    (mount.path / "outside").hardlink_to(mount.path / "shared/a")
    ino = (mount.path / "outside").stat().st_ino
    mount.sync()
    ann.do("delete", "shared/a")
    ann.upload("outside", b"secret")
    ann.do("delete", "outside")
    assert int(item_of(ann, "/outside")) == at_moment(ino, DELETED)
    assert bob.trash() == {}
    assert_out_of_reach(bob, at_moment(ino, DELETED))


@pytest.mark.parametrize("public", ["shared/pub", "pub"])
def test_a_guest_restores_no_earlier_state_into_a_hard_link_that_has_replaced_another_file(
    ann, bob, cluster, public
):
    for name in ("shared/draft", public):
        ann.upload(name, name.encode())
    link, mount = ann.link(public), mount_of(cluster, ann.name)
    (mount.path / "shared/x").hardlink_to(mount.path / "shared/draft")
    mount.sync()
    share(ann, bob)
    program("cv", "snapshot", mount.path, "before")
    (mount.path / "shared/draft").write_text("redacted")
    (mount.path / "shared/draft").replace(mount.path / public)
    mount.sync()
    bob.do("restore", "x", item=bob.versions("x")[-1])
    assert (bob.read("x").text, httpx.get(f"{link}/file", trust_env=False).text) == (
        "shared/draft",
        "redacted",
    )


def test_a_new_grant_has_nothing_of_an_earlier_one_and_no_guest_purges(ann, bob):
    for name in "ab":
        ann.upload(f"shared/{name}", b"a")
    share(ann, bob).do("delete", "a")
    key = bob.trash()["/a"]
    assert "for good" not in bob.get(f"/trash/{bob.space}").text
    assert bob.post(f"/trash/{bob.space}", data={"do": "purge", "item": key}).status_code >= 400
    assert bob.post(f"/trash/{bob.space}", data={"do": "empty"}).status_code >= 400
    assert list(ann.trash()) == ["/shared/a"]
    ann.do("share", "shared", grant=bob.space[1:])
    ann.do("move", "shared", folder="/", name="again")
    ann.share("again", bob.name, rw="1")
    assert bob.enter(f"again ({ann.name})").trash() == {}
    assert_out_of_reach(bob, key.partition(".")[2])


def test_a_guest_who_may_only_read_has_no_history(ann, bob):
    ann.upload("shared/a", b"a")
    share(ann, bob, rw="")
    ann.do("delete", "shared/a")
    assert bob.get(f"/trash/{bob.space}").status_code == 404
    assert bob.get(f"/raw/{bob.space}/x?item={item_of(ann, '/shared/a')}").status_code == 404


@pytest.mark.slow
def test_a_guest_restores_with_the_commands_in_a_mount(ann, bob, cluster):
    for name in ("a", "b"):
        ann.upload(f"shared/{name}", b"first")
    share(ann, bob).do("delete", "b")
    bob.upload("a", b"second")
    mount = mount_of(cluster, bob.name, "--grant", bob.space[1:])
    assert "/b" in program("cv", "trash", mount.path)
    first = re.findall(r"^\d\S+ \S+", program("cv", "history", mount.path / "a"), re.MULTILINE)[-1]
    program("cv", "restore", mount.path / "a", "--at", first)
    program("cv", "restore", mount.path / "b")
    assert [(mount.path / name).read_bytes() for name in "ab"] == [b"first"] * 2
    assert "ask one of them" in try_program("cv", "purge", "--yes", mount.path / "a").stderr
