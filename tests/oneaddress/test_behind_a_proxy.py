"""A cluster on loopback behind nginx, Caddy or Traefik, used from a laptop that reaches only port 443."""

import base64
import contextlib
import os
import select
import socket
import socketserver
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from wsproto import ConnectionType, WSConnection, events
from wsproto.extensions import PerMessageDeflate

from cloudverge_auth.loginrate import PER_PAIR
from cloudverge_web.connections import MESSAGE_BYTES_MAX
from cloudverge_wire.httperrors import UNAUTHORIZED_BODY
from tests.fixtures.cluster import detach, wait_until
from tests.fixtures.needs import needs
from tests.fixtures.oneaddress import PASSWORD, TRAEFIK, OneAddress, inside

pytestmark = [needs("nginx"), needs("nft")]
NOBODY = 65534
PROXY_PORT = 3128


@pytest.fixture(scope="module")
def lasting_site():
    with OneAddress("nginx") as made:
        made.person("ann").sign_up()
        yield made


@pytest.fixture
def site(lasting_site):
    yield lasting_site
    lasting_site.cluster.end_mounts()
    lasting_site.allow(443)
    if lasting_site.proxy != "nginx" or not lasting_site.has_proxy:
        lasting_site.stop_proxy()
        lasting_site.start_proxy("nginx")


@pytest.fixture(
    params=[
        "nginx",
        pytest.param("caddy", marks=needs("caddy")),
        pytest.param("traefik", marks=needs(TRAEFIK)),
    ]
)
def each_proxy(site, request):
    site.stop_proxy()
    site.start_proxy(request.param)
    return site


def save(path, data):
    with path.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def sign_in(site, browser, user, password=PASSWORD, **headers):
    return browser.post(
        "/sign-in", data={"user": user, "password": password}, headers={"origin": site.url} | headers
    )


def test_mounts_commands_programs_the_page_apps_and_links_need_only_port_443(each_proxy):
    site, data = each_proxy, os.urandom(3_000_000)
    bob = site.newcomer()
    mount = bob.mount()
    save(mount / "film", data)
    wait_until(lambda: mount.status()["servers"], what="the metaserver lists the servers in time")
    assert "film" in bob.cv("log", mount / "film")
    link, entrance = bob.cv("link", mount / "film").split()[0], bob.cv("web", "--print").strip()
    assert link.startswith(f"{site.url}/l/")
    assert (bob.elsewhere().mount() / "film").read_bytes() == data
    reads = f"import fsspec; print(len(fsspec.filesystem('cloudverge').cat_file('{bob.name}/film')))"
    assert bob.python(reads) == str(len(data))

    with site.browser() as browser:
        assert browser.get(f"{link}/file").content == data
        assert browser.get(f"{link}/file", headers={"range": "bytes=5-9"}).content == data[5:10]
        assert "secure" in browser.get(entrance).headers["set-cookie"].lower()
        assert "film" in browser.get("/", follow_redirects=True).text
        assert browser.post("/sign-out", headers={"origin": "https://other.example"}).status_code == 403
        flow = httpx.Request("POST", f"{site.url}/index.php/login/v2", headers={"user-agent": "phone"})
        flow = browser.send(flow).json()
        assert flow["login"].startswith(f"{site.url}/")
        assert flow["poll"]["endpoint"].startswith(f"{site.url}/")
        browser.post(flow["login"], headers={"origin": site.url})
        told = browser.post(
            flow["poll"]["endpoint"], data={"token": flow["poll"]["token"]}, headers={"origin": site.url}
        )
    assert told.json()["server"] == site.url
    with site.browser(auth=(bob.name, told.json()["appPassword"])) as app:
        assert app.put("/dav/sent", content=data).status_code == 201
        assert (
            app.request("MOVE", "/dav/sent", headers={"destination": f"{site.url}/dav/moved"}).status_code
            == 201
        )
    wait_until((mount / "moved").exists, 20, "the mount shows the app's file")
    assert (mount / "moved").read_bytes() == data


def test_a_user_other_than_root_signs_in_and_mounts(site):
    eve = site.person("eve", NOBODY).sign_up()
    cloud = eve.home / "cloud"
    try:
        eve.run("cvmount", cloud)
        eve.python(f"open('{cloud}/note', 'w').write('hello')")
        eve.run("cvumount", cloud)
    finally:
        detach(cloud)
    assert (eve.elsewhere().mount() / "note").read_text() == "hello"


def test_a_machine_needs_only_its_token_and_the_address(site):
    ann, camera = site.newcomer(), site.person("camera")
    mount = ann.mount()
    (mount / "photos").mkdir()
    save(mount / "photos/one", b"1")
    token = camera.home / "token"
    ann.cv("grant", mount / "photos", "--token", "camera", "--token-file", token)
    assert (camera.mount("--server", site.url, "--token-file", str(token)) / "one").read_bytes() == b"1"
    program = site.person("program")
    program.environment |= {"CLOUDVERGE_SERVER": site.url, "CLOUDVERGE_TOKEN_FILE": str(token)}
    assert (
        program.python("import fsspec; print(fsspec.filesystem('cloudverge').cat_file('photos/one'))")
        == "b'1'"
    )


def test_the_loopback_addresses_of_the_cluster_are_never_dialled_on_the_laptop(site):
    with contextlib.ExitStack() as stack:
        with inside(site.laptop.enter):
            ports = site.cluster.ports().values()
            own = [stack.enter_context(socket.create_server(("127.0.0.1", port))) for port in ports]
        save(site.newcomer().mount() / "near", b"x")
        assert select.select(own, [], [], 0)[0] == []


def test_strangers_need_an_invitation_although_auth_listens_on_loopback(site):
    done = site.person("x").attempt(
        "cv", "signup", site.host, "--user", "x", "--password-stdin", typed=PASSWORD
    )
    assert done.returncode
    assert "invitation" in done.stderr


def test_a_sign_in_says_what_is_wrong(site):
    def complaint(person, *words):
        done = person.attempt(
            "cv", "login", site.host, "--user", "ann", "--password-stdin", *words, typed=PASSWORD
        )
        assert done.returncode
        return done.stderr

    assert "another fingerprint" in complaint(site.person("ann"), "--fingerprint", "ab" * 32)
    stranger = site.person("ann")
    del stranger.environment["SSL_CERT_FILE"]
    assert "SSL_CERT_FILE" in complaint(stranger)


# --- HTTPS_PROXY ---


@contextlib.contextmanager
def web_proxy(site, secret):
    """It leads only to the one address, and only with the password."""

    class Connect(socketserver.BaseRequestHandler):
        def handle(self):
            head = self.request.recv(4096)
            if base64.b64encode(secret.encode()) not in head or not head.startswith(
                f"CONNECT {site.host}:443 ".encode()
            ):
                return self.request.sendall(b"HTTP/1.1 407 Who are you\r\n\r\n")
            with contextlib.suppress(OSError), socket.create_connection((site.host, 443)) as server:
                self.request.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                other = {server: self.request, self.request: server}
                while data := (source := select.select(list(other), [], [])[0][0]).recv(65536):
                    other[source].sendall(data)

    with inside(site.laptop.enter_servers):
        proxy = socketserver.ThreadingTCPServer((site.host, PROXY_PORT), Connect)
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever).start()
    with proxy:
        try:
            yield
        finally:
            proxy.shutdown()


def test_all_works_through_https_proxy_whose_password_is_never_shown(site):
    ann = site.person(site.newcomer().name)
    site.allow(PROXY_PORT)
    with web_proxy(site, "ann:s3cret@"):
        ann.environment["HTTPS_PROXY"] = f"http://ann:s3cret%40@{site.host}:{PROXY_PORT}"
        mount = ann.log_in().mount()
        save(mount / "at the office", os.urandom(1_000_000))
        assert ann.cv("web", "--print").startswith(site.url)
        mount.umount()
        ann.environment["HTTPS_PROXY"] = f"http://ann:s3cret@{site.host}:{PROXY_PORT}"
        refused = ann.attempt("cv", "whoami").stderr
    assert "407" in refused
    assert "s3cret" not in refused + mount.log


# --- faults ---


def test_a_proxy_that_restarts_during_fsync_loses_nothing(site):
    ann = site.newcomer()
    mount, data = ann.mount(), os.urandom(30_000_000)
    save(mount / "first", b"all connections stand")
    with ThreadPoolExecutor() as pool:
        before = site.sent_bytes()
        saving = pool.submit(save, mount / "large", data)
        wait_until(lambda: site.sent_bytes() > before + 2_000_000, 30, "the upload has begun", every_s=0.002)
        site.stop_proxy()
        site.start_proxy()
        saving.result()
    mount.sync()
    assert (ann.elsewhere().mount() / "large").read_bytes() == data


def test_silence_behind_a_proxy_is_noticed_and_the_work_arrives_later(site):
    ann = site.newcomer()
    mount = ann.mount()
    save(mount / "before", b"1")
    with site.frozen_proxy():
        save(mount / "on the train", b"2")
        wait_until(lambda: mount.status()["is_away"], 30, "the mount works offline")
    wait_until(lambda: not mount.status()["is_away"], 30, "the mount is back")
    mount.sync()
    assert (ann.elsewhere().mount() / "on the train").read_bytes() == b"2"


def test_a_mount_starts_offline_while_the_proxy_answers_with_errors(site):
    ann = site.newcomer()
    mount = ann.mount()
    save(mount / "kept", b"1")
    assert (mount / "kept").read_bytes() == b"1"
    mount.umount()
    site.cluster.kill("web")
    try:
        assert "502" in ann.attempt("cv", "whoami").stderr
        mount = ann.mount()
        assert mount.status()["is_away"]
        save(mount / "meanwhile", b"2")
    finally:
        site.cluster.up()
    wait_until(lambda: not mount.status()["is_away"], 30, "the mount is back")
    mount.sync()
    assert (ann.elsewhere().mount() / "meanwhile").read_bytes() == b"2"


def test_a_busy_page_costs_no_lease(site):
    mount, until = site.person("cat").sign_up().mount(), time.monotonic() + 12  # longer than a lease
    for number in range(300):
        (mount / f"file {number}").touch()
    mount.sync()

    def browse():
        with site.browser(follow_redirects=True) as browser:
            sign_in(site, browser, "cat")
            while time.monotonic() < until:
                assert "file 1" in browser.get("/").text

    with ThreadPoolExecutor(6) as pool:
        browsing = [pool.submit(browse) for _ in range(6)]
        while time.monotonic() < until:
            save(mount / "busy", b"x")
            time.sleep(0.5)
        for each in browsing:
            each.result()
    assert "the servers are away" not in mount.log


# --- what is refused ---


@contextlib.contextmanager
def websocket(site, path, **request):
    """The connection, its WebSocket, and the first events."""
    with inside(site.laptop.enter):
        plain = socket.create_connection((site.host, 443), timeout=20)
    with site.trust().wrap_socket(plain, server_hostname=site.host) as wire:
        client, seen = WSConnection(ConnectionType.CLIENT), []
        wire.sendall(client.send(events.Request(site.host, path, **request)))
        while not any(
            isinstance(each, events.AcceptConnection) or getattr(each, "body_finished", 0) for each in seen
        ):
            client.receive_data(wire.recv(65536) or None)
            seen += client.events()
        yield wire, client, seen


def refusal(site, path, **request):
    with websocket(site, path, **request) as (_, _, (head, *rest)):
        return getattr(head, "status_code", 101), b"".join(each.data for each in rest)


def test_unlisted_targets_and_pages_get_the_fixed_refusal_and_nothing_is_compressed(site):
    with inside(site.laptop.enter_servers), socket.create_server(("127.0.0.1", 0)) as unlisted:
        fixed = 401, UNAUTHORIZED_BODY
        assert refusal(site, f"/relay/127.0.0.1:{unlisted.getsockname()[1]}") == fixed
        assert select.select([unlisted], [], [], 0)[0] == []
    assert refusal(site, "/dav/") == fixed
    assert refusal(site, "/relay/auth", extra_headers=[(b"origin", site.url.encode())]) == fixed
    with websocket(site, "/relay/auth", extensions=[PerMessageDeflate()]) as (_, _, (head, *_)):
        assert (type(head), head.extensions) == (events.AcceptConnection, [])


def test_the_relay_answers_while_the_server_is_silent_and_ends_at_a_message_that_is_too_large(site):
    with websocket(site, "/relay/auth") as (wire, client, _):
        wire.sendall(client.send(events.BytesMessage(b"\x16")))
        client.receive_data(wire.recv(100))
        assert [bytes(each.data) for each in client.events()] == [b""]
        wire.sendall(client.send(events.BytesMessage(bytes(MESSAGE_BYTES_MAX + 1), message_finished=False)))
        with contextlib.suppress(ConnectionResetError):
            client.receive_data(wire.recv(100))
            assert [each.code for each in client.events()] == [1009]  # the message is too big
            assert wire.recv(100) == b""


def test_requests_for_links_cannot_leave_them_or_be_large(site):
    with site.browser() as browser:
        answer = browser.get("/", extensions={"target": b"/l/../v1/keys"})
        assert answer.status_code == 404
        assert browser.post("/l/x", content=bytes(10_000)).status_code == 413


def test_forged_addresses_do_not_escape_the_sign_in_limit_and_other_addresses_have_their_own(each_proxy):
    site = each_proxy
    guessed = site.newcomer()
    with site.browser() as browser:
        forged = ({"x-forwarded-for": f"192.0.2.{n}", "x-client-address": f"192.0.2.{n}"} for n in range(40))
        assert any(
            sign_in(site, browser, guessed.name, "a wrong password", **each).status_code == 429
            for each in forged
        )
    words = ("cv", "login", site.host, "--user", guessed.name, "--password-stdin")
    # The relay names the same address as the page does.
    assert any(
        "too many" in guessed.attempt(*words, typed="a wrong password").stderr
        for _ in range(PER_PAIR.burst // 2)
    )
    site.laptop.move(3)
    try:
        guessed.log_in()
    finally:
        site.laptop.move(2)
