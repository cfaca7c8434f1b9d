"""Scenarios that cannot pass on lab.toml, so no mutation can show that they fail. Their steps run on mocks."""

from ipaddress import IPv4Network
from types import SimpleNamespace
from unittest import mock

import pytest

from common.verdict import Emulated
from environments.roles import Role
from steps.cluster.nodes import each_sees_its_cores, each_sees_its_memory
from steps.cpu_contention import as_fast
from steps.site.public_host import genuine
from steps.site.vip import closed_inside

MACHINE = SimpleNamespace(name="worker", cores=4, memory_mib=4096)


def create_guests(cores=4, memory_mib=3980):
    """One virtual machine; systemd-detect-virt finds no container."""
    host = mock.Mock()
    host.run.return_value.rc = 1
    host.check_output.return_value = str(cores)
    host.file.return_value.content_string = f"MemTotal:    {memory_mib * 1024} kB\nMemFree:    1024 kB\n"
    return SimpleNamespace(run_on_each=lambda _, read: {MACHINE.name: read(host)})


@pytest.mark.parametrize("memory_mib", [2048, 8192])
def test_guest_with_other_memory_fails(memory_mib):
    each_sees_its_memory((MACHINE,), create_guests())
    with pytest.raises(AssertionError, match=f"^worker: expected about 4096 MiB of memory, found {memory_mib}"):
        each_sees_its_memory((MACHINE,), create_guests(memory_mib=memory_mib))


@pytest.mark.parametrize("cores", [2, 8])
def test_guest_with_other_cores_fails(cores):
    each_sees_its_cores((MACHINE,), create_guests())
    with pytest.raises(AssertionError, match=f"^worker: expected 4 cores, found {cores}"):
        each_sees_its_cores((MACHINE,), create_guests(cores=cores))


def test_database_that_load_slows_down_fails():
    as_fast((2.0, 9.0))
    with pytest.raises(AssertionError, match=r"up to 9.0 ms \(2.0 ms without load\), found 9.1 ms"):
        as_fast((2.0, 9.1))


def test_closed_address_must_admit_the_connector_and_nobody_else(environment):
    (connector,) = environment.with_role(Role.TUNNEL)
    clients = tuple(IPv4Network(address) for address in connector.addresses.values())
    wordpress = environment.wordpress.model_copy(update={"vip_clients": clients})
    closed = environment.model_copy(update={"wordpress": wordpress})

    def check(admitted):
        def run(machine, _script):
            return SimpleNamespace(stdout="answered\n" if machine in admitted else "silence\n")

        closed_inside(SimpleNamespace(environment=closed, shell=SimpleNamespace(run=run)), connector)

    check([connector])
    with pytest.raises(AssertionError, match="expected silence, found answered"):
        check(environment.machines)
    with pytest.raises(AssertionError, match=f"^{connector.name}: expected answered, found silence"):
        check([])


def test_another_connector_fails_and_another_service_is_not_tested():
    def check(version, api_url=""):
        target = mock.Mock()
        target.shell.check.return_value, target.environment.public_side.api_url = version, api_url
        genuine(target, MACHINE)

    check("cloudflared version 2025.8.1")
    with pytest.raises(AssertionError, match="expected Cloudflare's cloudflared, found tunnel 1"):
        check("tunnel 1")
    with pytest.raises(Emulated, match="emulates Cloudflare"):
        check("cloudflared version 2025.8.1", "https://192.0.2.1/client/v4")
