"""An upload continues after the web server was stopped or killed."""

import os

import pytest

from tests.web.browsing import Visitor, tus_headers, web_server

BYTES = {"content-type": "application/offset+octet-stream", "tus-resumable": "1.0.0"}


@pytest.mark.parametrize("kill", [False, True])
def test_an_upload_continues_after_a_restart(cluster, tmp_path, kill):
    data, half = os.urandom(5_000_000), 3_000_000
    with web_server(cluster, kept=tmp_path, kill=kill) as url, Visitor(url) as ann:
        ann.sign_up().do("new-folder", name="to")
        upload = ann.post(f"/upload/{ann.space}/to", headers=tus_headers("big", len(data))).headers[
            "location"
        ]
        for start, end in ((0, 1000), (1000, half)):
            ann.patch(upload, content=data[start:end], headers=BYTES | {"upload-offset": str(start)})
    with web_server(cluster, kept=tmp_path) as url, Visitor(url) as again, Visitor(url) as bob:
        again.cookies, again.home = ann.cookies, ann.home
        assert bob.sign_up().head(upload).status_code == 404
        assert again.listed("to") == []
        assert again.head(upload).headers["upload-offset"] == str(half)
        again.patch(upload, content=data[half:], headers=BYTES | {"upload-offset": str(half)})
        assert again.read("to/big").content == data
    assert not list((tmp_path / "uploads").iterdir())
