"""Addresses at which machines can reach no other host are refused, in a file and as an answer to `init`."""

import pytest

from environments.load import EnvironmentInvalid, find_environment, merge_settings, parse_environment, read_settings
from provisioning.init.answers import parse_answer
from provisioning.init.prompt import InvalidAnswer

FILE = find_environment("nas")
SETTINGS = read_settings(FILE)
NETWORK = next(name for name, network in SETTINGS["networks"].items() if network["cidr"] == "172.31.0.0/24")


def list_wrong_keys(changes):
    with pytest.raises(EnvironmentInvalid) as raised:
        parse_environment(merge_settings(SETTINGS, changes), FILE)
    return [error.key for error in raised.value.errors]


@pytest.mark.parametrize(
    "address",
    ["127.0.0.1", "127.0.1.1", "0.0.0.0", "172.31.0.0", "172.31.0.255", "10.20.20.255", "224.0.0.1", "255.255.255.255"],
)
def test_nas_and_dns_server_are_other_hosts(address):
    assert list_wrong_keys({"nfs": {"server": address}}) == ["nfs.server"]
    assert list_wrong_keys({"networks": {NETWORK: {"nameservers": [address]}}}) == [f"networks.{NETWORK}.nameservers"]
    with pytest.raises(InvalidAnswer, match="expected the address of the NAS"):
        parse_answer(SETTINGS, "nas", f"{address}:/web")


@pytest.mark.parametrize("address", ["172.31.0.1", "192.0.2.255"])
def test_nas_may_be_the_router_or_in_another_network(address):
    assert parse_answer(SETTINGS, "nas", f"{address}:/web") == f"{address}:/web"


def test_gateway_and_vip_are_no_broadcast_address():
    assert list_wrong_keys({"networks": {NETWORK: {"gateway": "172.31.0.255"}}}) == [f"networks.{NETWORK}.gateway"]
    changes = {"metallb": {"range": "172.31.0.255-172.31.0.255"}, "wordpress": {"vip": "172.31.0.255"}}
    assert "wordpress.vip" in list_wrong_keys(changes)
