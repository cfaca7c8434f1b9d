"""Management controllers as they are: with a factory certificate, late, redirecting, and refusing now and then."""

import re
from contextlib import suppress
from math import inf
from unittest import mock

import pytest
import requests

from chaos.faults import hosts
from clients import redfish
from clients.redfish import ControllerBusy, ControllerSilent, RedfishError
from common.poll import NotYet
from tests.support.hosts import serve_site


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with (
        serve_site(tmp_path_factory.mktemp("controllers"), with_quirks=True) as served,
        mock.patch.object(redfish, "PAUSE_S", 0),
    ):
        yield served


def load(site, **bmc):
    return site.load(hypervisor={"hosts": {"pve2": {"bmc": bmc}}})


def connect(site, **bmc):
    return hosts.connect_bmc(load(site, **bmc), "pve2")


def test_factory_certificate_is_accepted_by_the_fingerprint_that_the_error_prints(site):
    with pytest.raises(RedfishError, match="its signer is unknown") as raised:
        connect(site).power()
    (seen,) = re.findall(r'fingerprint = "(\w+)"', str(raised.value))
    assert connect(site, fingerprint=seen).power() == "On"
    assert connect(site, fingerprint=bytes.fromhex(seen).hex(":").upper()).power() == "On"
    with pytest.raises(RedfishError, match=f"it has another fingerprint.*{seen}"):
        connect(site, fingerprint="0" * 64, ca=str(site.ca.with_name("bmc.pem"))).power()


def test_wrong_name_is_told_from_an_unknown_signer(site, monkeypatch):
    resolve = hosts.socket.getaddrinfo
    monkeypatch.setattr("socket.getaddrinfo", lambda _, *more: resolve("127.0.9.23", *more))
    with pytest.raises(RedfishError, match="it does not name localhost"):
        connect(site, url=f"https://localhost:{site.lab.port}").power()


def test_hardest_controller_cuts_and_restores_the_power(site, monkeypatch):
    environment, host = load(site, ca=str(site.ca.with_name("bmc.pem"))), site.lab.cluster.hosts.get("pve2")
    bmc = hosts.connect_bmc(environment, "pve2")
    monkeypatch.setattr(hosts, "is_up", lambda *_: host.is_up)
    with site.lab.running_clock(), mock.patch.multiple(hosts, SILENT_S=0, ASK_S=0, RETRY_S=0):
        hosts.cut_power(environment, "pve2", bmc)
        assert (host.power, bmc.power()) == ("off", "Off")
        hosts.restore_power(environment, "pve2")
    assert host.power != "off"


@pytest.mark.parametrize(("location", "why"), [("https://other.invalid/", "to another host"), ("/again", "308")])
def test_redirect_takes_the_password_nowhere_else_and_ends(site, location, why):
    reply = requests.Response()
    reply.status_code, reply.headers["Location"] = 308, location
    with (
        mock.patch.object(redfish.bmc_trust, "send_verified", return_value=reply) as send,
        pytest.raises(RedfishError, match=why),
    ):
        connect(site).power()
    assert all(call.args[3].startswith(site.lab.bmc_url("pve2")) for call in send.call_args_list)


class Controller:
    """It cuts the power at `cut_s`, and reports each state 8 s late."""

    def __init__(self, cut_s, errors):
        self.now_s, self.cut_s, self.on_s, self.errors, self.asked_s = 0, cut_s, inf, list(errors), []

    def has_power(self, ago_s=0):
        return not self.cut_s <= self.now_s - ago_s < self.on_s

    def power(self):
        return "On" if self.has_power(8) else "Off"

    def switch_on(self):
        self.asked_s.append(self.now_s)
        if self.errors:
            raise self.errors.pop()("no")
        self.on_s = self.now_s


@pytest.mark.parametrize(
    ("cut_s", "errors", "asked_s", "done_s"),
    [
        pytest.param(-60, [], [0], 8, id="late state"),
        pytest.param(-60, [ControllerBusy] * 2, [0, 5, 10], 18, id="refusals"),
        pytest.param(-60, [ControllerSilent], [0, 30], 38, id="no response"),
        pytest.param(-3, [], [5], 13, id="just after the cut"),
        pytest.param(15, [], [23], 31, id="before the cut takes effect"),
        pytest.param(inf, [], [], 20, id="never cut"),
    ],
)
def test_heal_ends_only_when_the_host_runs(cut_s, errors, asked_s, done_s):
    bmc = Controller(cut_s, errors)
    restorer = hosts.PowerRestorer(bmc, bmc.has_power, lambda: bmc.now_s)
    while bmc.now_s < 100:
        with suppress(NotYet, ControllerBusy):
            if restorer.advance():
                break
        bmc.now_s += 1
    assert (bmc.asked_s, bmc.now_s, bmc.has_power()) == (asked_s, done_s, True)
