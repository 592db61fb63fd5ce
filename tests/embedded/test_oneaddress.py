"""The options of ``cv up`` for the one address."""

import pytest
import trustme

from cloudverge_embedded.browsercertificate import with_addresses
from cloudverge_embedded.ports import fixed_ports
from cloudverge_embedded.settings import FRONT, LINKS, Wish, settle
from cloudverge_protocol.errors import Refused

URL = "https://files.example"


@pytest.fixture
def files(tmp_path):
    issued = trustme.CA().issue_cert("files.example")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "chain.pem")
    issued.private_key_pem.write_to_path(tmp_path / "key.pem")
    return tmp_path / "chain.pem", tmp_path / "key.pem"


def up(old=None, files=(None, None), links_url=None, **wish):
    wish = with_addresses(Wish(**wish), *files, links_url, old.public_url if old else "")
    return settle(old, wish, "c" * 32, external_database=False)


def test_the_address_turns_tls_on_and_is_stored_as_browsers_write_it():
    settings = up(public_url="HTTPS://Files.Example:443/")
    assert (settings.public_url, settings.tls, settings.listen) == (URL, True, "")
    assert fixed_ports(settings)[FRONT] == 7425
    assert up(settings) == settings


@pytest.mark.parametrize(
    "options",
    [
        {"public_url": "http://files.example"},
        {"public_url": "files.example"},
        {"public_url": f"{URL}/cloud"},
        {"public_url": f"{URL}:99999"},
        {"public_url": URL, "web": False},
        {"public_url": URL, "links_url": URL},
        {"public_url": URL, "trusted_proxy": "proxy.example"},
    ],
)
def test_options_that_cannot_work_are_refused(options):
    with pytest.raises(Refused):
        up(**options)


def test_a_certificate_for_another_name_is_refused(files):
    with pytest.raises(Refused, match=r"not for other\.example"):
        up(files=files, public_url="https://other.example")


def test_with_a_certificate_the_web_server_takes_the_port_of_the_address(files):
    assert fixed_ports(up(up(public_url=f"{URL}:8443"), files))[FRONT] == 8443


def test_earlier_links_keep_their_port_unless_the_one_address_takes_it(files):
    elsewhere = up(files=files, links_url=f"{URL}:8443", listen="192.0.2.7")
    assert fixed_ports(up(elsewhere, files, public_url=URL))[LINKS] == 8443
    assert LINKS not in fixed_ports(up(up(files=files, listen="192.0.2.7"), files, public_url=URL))


def test_an_empty_address_removes_it_with_its_certificate(files):
    settings = up(up(files=files, public_url=URL), public_url="")
    assert (settings.public_url, settings.certificate, settings.tls) == ("", "", True)
