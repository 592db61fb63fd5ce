"""Names in another Unicode form, and the name ``.snapshots``, in WebDAV and in uploads of the page."""

from urllib.parse import quote, unquote

import pytest

from tests.web.apps import App

COMPOSED, DECOMPOSED = "Pr\u00fcfung", "Pru\u0308fung"
THREE_FORMS = ("\u1ec7", "e\u0323\u0302", "\u1eb9\u0302")


@pytest.fixture(params=["/dav", "apps"])
def dav(request, ann, web_url):
    with App(ann) as app:
        if request.param == "/dav":
            app.base_url = f"{web_url}/dav"
        yield app


def transfer(dav, method, source, target, **headers):
    destination = {"destination": f"{dav.base_url}{quote(target)}"}
    return dav.request(method, source, headers=destination | headers).status_code


def test_each_part_of_a_path_is_found_in_its_other_form(dav):
    stored, sent = f"{COMPOSED}/{COMPOSED}", f"{DECOMPOSED}/{DECOMPOSED}"
    dav.request("MKCOL", COMPOSED)
    dav.put(stored, content=b"old")
    assert dav.request("MKCOL", DECOMPOSED).status_code == 405
    assert dav.put(sent, content=b"new", headers={"if-none-match": "*"}).status_code == 412
    if "/remote.php/" in str(dav.base_url):
        assert dav.join(quote(sent), {1: b"new"}, {"overwrite": "F"}) == 412
    assert dav.get(sent).content == b"old"
    assert dav.put(sent, content=b"new").status_code == 204
    assert dav.get(stored).content == b"new"
    addresses = [unquote(each.removeprefix(str(dav.base_url))) for each in dav.values(DECOMPOSED, "oc:id")]
    assert addresses == [f"{DECOMPOSED}/", f"{DECOMPOSED}/{COMPOSED}"], "below the address of the request"
    dav.put("other", content=b"other")
    assert transfer(dav, "MOVE", "other", sent, overwrite="F") == 412
    assert transfer(dav, "MOVE", "other", sent) == 204
    assert (dav.names(COMPOSED), dav.get(stored).content) == ([COMPOSED], b"other")
    assert dav.delete(sent).status_code == 204
    assert (dav.names(), dav.names(COMPOSED)) == ([COMPOSED], [])


def test_a_move_between_two_forms_is_a_rename(dav):
    dav.request("MKCOL", COMPOSED)
    dav.put(f"{COMPOSED}/inner", content=b"kept")
    assert transfer(dav, "COPY", COMPOSED, DECOMPOSED) == 403
    for _ in range(2):  # a client may repeat its request
        assert transfer(dav, "MOVE", COMPOSED, DECOMPOSED, overwrite="F") == 201
        assert dav.names() == [DECOMPOSED]
    assert transfer(dav, "MOVE", DECOMPOSED, COMPOSED) == 201
    assert (dav.names(), dav.get(f"{COMPOSED}/inner").content) == ([COMPOSED], b"kept")


def test_an_exact_name_wins_and_two_that_fit_are_no_match(dav, ann):
    for name in THREE_FORMS[1:]:
        dav.put("new", content=name.encode())
        ann.do("move", "new", name=name)
    assert [dav.get(name).content.decode() for name in THREE_FORMS[1:]] == list(THREE_FORMS[1:])
    assert [dav.request(method, THREE_FORMS[0]).status_code for method in ("GET", "DELETE")] == [404, 404]
    assert dav.delete(THREE_FORMS[1]).status_code == 204
    assert dav.get(THREE_FORMS[0]).content.decode() == THREE_FORMS[2]


def test_an_upload_of_the_page_finds_names_in_their_other_form(ann):
    stored, sent = f"{COMPOSED}/{COMPOSED}", f"{DECOMPOSED}/{DECOMPOSED}"
    ann.upload(stored, b"old")
    assert ann.upload(sent, b"refused", if_exists="refuse").status_code == 412
    assert ann.upload(sent, b"new").status_code == 201
    assert ann.upload(sent, b"second", if_exists="keep-both").status_code == 201
    with App(ann) as app:
        assert (app.names(), app.names(COMPOSED)) == ([COMPOSED], [COMPOSED, f"{COMPOSED} (2)"])
        assert app.get(stored).content == b"new"


def test_a_real_file_or_folder_can_be_called_snapshots(dav, ann):
    ways = {
        "mkcol": lambda path: dav.request("MKCOL", path),
        "mkcol-inside": lambda path: dav.request("MKCOL", f"{path}/inner"),
        "put": lambda path: dav.put(path, content=b"1", headers={"if-none-match": "*"}),
        "put-inside": lambda path: dav.put(f"{path}/TestOne", content=b"1"),
        "copy": lambda path: transfer(dav, "COPY", "put-inside/.snapshots", path, overwrite="F"),
        "move-inside": lambda path: transfer(dav, "MOVE", "copy/.snapshots/TestOne", f"{path}/TestOne"),
        "upload": lambda path: ann.upload(path, b"1", if_exists="refuse"),
        "upload-inside": lambda path: ann.upload(f"{path}/TestOne", b"1"),
        "page": lambda path: ann.do("new-folder", "page", name=".snapshots"),
    }
    for name, create in ways.items():
        dav.request("MKCOL", name)
        create(f"{name}/.snapshots")
        assert dav.names(name) == [".snapshots"], name
    assert dav.put(".snapshots/.DS_Store", content=b"1").status_code == 403
    assert ".snapshots" not in dav.names(), "a file manager has only shown it"
    assert dav.get("move-inside/.snapshots/TestOne").content == b"1"
    assert "TestOne" in ann.get(f"{ann.home}/upload-inside/.snapshots").text
    assert ann.get(f"{ann.home}/upload-inside/.cv-snapshots").status_code == 200
