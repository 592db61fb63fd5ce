"""What the web server keeps of purged files."""

import os
import time
from unittest.mock import AsyncMock

import httpx
import pytest

from cloudverge_protocol.errors import Code, Unavailable
from cloudverge_web.filelinks import LinkedFile
from cloudverge_web.purgewatch import Purges, PurgeWatch
from cloudverge_web.spaces import Spaces
from cloudverge_web.thumbnails import Thumbnails
from cloudverge_web.thumbnailstore import KEPT_S, ThumbnailStore
from cloudverge_wire.linkrules import FileFacts
from tests.fixtures.cluster import program, wait_until
from tests.web.browsing import Visitor, mount_of, picture, web_server


def holders(folder, data):
    """The files below a folder that contain these bytes."""
    found = []
    for parent, _, names in os.walk(folder):
        for name in names:
            try:
                with open(os.path.join(parent, name), "rb") as file:
                    found += [file.name] * (data in file.read())
            except FileNotFoundError:
                continue
    return found


def look_at_a_photo(visitor, colour):
    visitor.upload("photo.jpg", picture(colour=colour))
    return visitor.get(f"/thumb/{visitor.space}/photo.jpg").raise_for_status().content


@pytest.mark.slow
def test_pictures_go_after_a_purge_and_after_emptying_the_trash_while_the_server_was_off(cluster, tmp_path):
    with web_server(cluster, kept=tmp_path) as url:
        with Visitor(url) as ann, Visitor(url) as bob, Visitor(url) as eve:
            stays = look_at_a_photo(eve.sign_up(), "green")
            purged, emptied = look_at_a_photo(ann.sign_up(), "red"), look_at_a_photo(bob.sign_up(), "blue")
        assert holders(tmp_path, purged)
        assert holders(tmp_path, emptied)
    of_ann, of_bob = mount_of(cluster, ann.name).path, mount_of(cluster, bob.name).path
    (of_ann / "photo.jpg").rename(of_ann / f".Trash-{os.getuid()}" / "files" / "photo.jpg")
    program("cv", "purge", "--yes", of_ann / "photo.jpg")
    trashed = (of_bob / "photo.jpg").rename(of_bob / f".Trash-{os.getuid()}" / "files" / "photo.jpg")
    trashed.unlink()
    with web_server(cluster, kept=tmp_path):
        wait_until(lambda: not holders(tmp_path, purged) + holders(tmp_path, emptied), 30, "the pictures go")
        wait_until((tmp_path / "purges").exists, 30, "the server has looked at all spaces")
        assert holders(tmp_path, stays)


@pytest.mark.slow
def test_the_contents_of_a_stored_file_are_not_on_the_disk_of_the_web_server(cluster, tmp_path):
    secret = os.urandom(200_000)
    with web_server(cluster, kept=tmp_path) as url, Visitor(url) as ann:
        ann.sign_up().upload("secret", secret)
        assert ann.read("secret").content == secret
        wait_until(lambda: not holders(tmp_path, secret[:64]), 10, "the copies for the upload are deleted")
    assert not holders(tmp_path, secret[:64])


def test_a_metaserver_tells_each_purge_once_and_a_missing_part_of_the_oplog_counts_as_one(cluster, ann):
    token, space = (cluster.home / "secrets" / "web-token").read_text().strip(), int(ann.space)

    def ask(since, space=space):
        url, headers = f"{cluster.report['metaserver_url']}/v1/purges", {"authorization": f"Bearer {token}"}
        answer = httpx.post(url, json={"since": [[space, since]]}, headers=headers).raise_for_status().json()
        return answer["seqs"][str(space)], answer["purged"] == [space]

    ann.upload("a", b"a")
    ann.request("DELETE", "/dav/a").raise_for_status()
    before, is_purged = ask(0)
    assert not is_purged
    ann.post(f"/trash/{space}", data={"do": "empty"}).raise_for_status()
    after, is_purged = ask(before)
    assert is_purged
    assert not ask(after)[1]
    assert ask(after + 1000)[1]  # the cluster was rolled back
    assert ask(0, space=1 << 40)[1]  # deleted long ago
    cluster.sql("update meta.spaces set membership_epoch = 1::bigint << 62 where space = $1", space)
    assert ask(after)[1]  # its deletion has just begun


@pytest.mark.trio
async def test_a_purge_deletes_the_pictures_once_and_is_not_lost_in_a_failure_or_a_restart(tmp_path):
    store, is_away = ThumbnailStore(tmp_path / "thumbnails"), True

    async def ask(since):
        if is_away:
            raise Unavailable(Code.UNAVAILABLE, "away")
        return Purges(dict.fromkeys(since, 5), [space for space, seq in since.items() if seq < 5])

    for space in range(250):
        await store.keep(store.entry(space, "a"), b"picture")
    watch = PurgeWatch(tmp_path / "purges", store, ask)
    with pytest.raises(Unavailable):
        await watch.look()
    is_away = False
    await watch.look()
    assert await store.spaces() == []
    await store.keep(store.entry(7, "b"), b"picture")
    await PurgeWatch(tmp_path / "purges", store, ask).look()
    assert await store.spaces() == [7]


@pytest.mark.trio
async def test_a_converted_file_goes_with_its_pictures(tmp_path, monkeypatch):
    monkeypatch.setattr("cloudverge_web.converters._is_installed", lambda path: True)
    thumbnails = Thumbnails(tmp_path, AsyncMock(**{"convert.return_value": picture()}))
    file = LinkedFile(None, None, FileFacts("a.mp4", "Ann", False, 2, 2, 1, 0, 0, "", by="ann"))
    made = await thumbnails.get(file, (file.name,), file.inode)
    await thumbnails.aclose()
    assert len(holders(tmp_path, made) + holders(tmp_path, picture())) == 2
    await thumbnails.store.forget(file.session.space)
    assert not holders(tmp_path, b"")


@pytest.mark.trio
async def test_a_picture_that_was_begun_before_a_purge_is_not_kept(tmp_path):
    store = ThumbnailStore(tmp_path)
    begun = store.entry(1, "a")
    await store.forget(1)
    await store.keep(begun, b"picture")
    assert not holders(tmp_path, b"picture")


@pytest.mark.trio
async def test_old_pictures_go_and_so_does_all_that_earlier_releases_have_cached(tmp_path):
    store = ThumbnailStore(tmp_path / "thumbnails")
    old, new = store.entry(1, "a"), store.entry(2, "a")
    for entry in (old, new):
        await store.keep(entry, b"picture")
    os.utime(old.path, (0, time.time() - KEPT_S - 1))
    for path in (tmp_path / "thumbnails/12/1234", tmp_path / "spaces/ann-1/blocks/1"):
        path.parent.mkdir(parents=True)
        path.write_bytes(b"picture")
    await store.expire()
    await Spaces(tmp_path / "spaces", "cluster", lambda ticket: None, lambda user: ()).sweep()
    assert holders(tmp_path, b"picture") == [str(new.path)]
    assert await store.spaces() == [2]


@pytest.mark.trio
async def test_a_folder_that_cannot_be_deleted_does_not_keep_the_pictures_of_other_spaces(tmp_path):
    store = ThumbnailStore(tmp_path)

    async def ask(since):
        return Purges(dict.fromkeys(since, 5), [space for space, seq in since.items() if seq < 5])

    (tmp_path / "space-1").touch()
    await store.keep(store.entry(2, "a"), b"picture")
    watch = PurgeWatch(tmp_path / "purges", store, ask)
    for _ in range(2):
        with pytest.raises(NotADirectoryError):
            await watch.look()
    assert await store.spaces() == [1]
