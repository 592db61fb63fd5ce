"""The pure parts: the encoding of calls, and the manifests."""

import pytest
import yaml

from cloudverge_cli.commands.manifests import Claim, check_name
from cloudverge_csi.protobuf import Message, encode
from cloudverge_protocol.errors import Refused


def test_messages_have_the_bytes_of_protocol_buffers():
    data = bytes.fromhex("08 9601  12 02 c3a4  1a 06 0a016b 120176  1a 03 0a016c")
    assert encode({1: 150, 2: "ä", 3: [{1: "k", 2: "v"}, {1: "l"}]}) == data
    message = Message(data + bytes.fromhex("25 00000000  29 0000000000000000"))  # fields of a later version
    assert (message.number(1), message.text(2), message.mapping(3)) == (150, "ä", {"k": "v", "l": ""})
    assert (message.number(9), message.text(9), message.inner(9).has(1)) == (0, "", False)


@pytest.mark.parametrize("data", ["08", "0896", "1205 61", "0b", "25 00"])
def test_a_damaged_message_is_refused(data):
    with pytest.raises(ValueError):
        Message(bytes.fromhex(data))


@pytest.mark.parametrize("name", ["no", "007", "1e3"])
def test_texts_in_manifests_stay_text(name):
    check_name(name)
    odd = '"}\n---\nkind: $name # \\'
    secret, volume, claim = yaml.safe_load_all(Claim(name, name, "v", 10, odd, odd, odd).manifests())
    assert claim["metadata"] == volume["spec"]["claimRef"] == {"name": name, "namespace": name}
    assert volume["spec"]["csi"]["volumeAttributes"] == {"server": odd, "ca": odd}
    assert secret["stringData"] == {"token": odd}


@pytest.mark.parametrize("name", ["", "Data", "a b", "-a", "a\n", "ä", "a" * 64])
def test_a_name_that_kubernetes_would_refuse_is_refused(name):
    with pytest.raises(Refused):
        check_name(name)
