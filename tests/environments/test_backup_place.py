"""M3 needs backups of the site on another device, and a file must say whether it wants them."""

import re
import tomllib
from unittest import mock

import pytest

from certificate.limits import find_design_limits
from common.verdict import NotApplicable, NotTested
from environments.backup_place import NO_CHOICE, lacks_choice
from environments.load import FOLDER, find_environment, load_environment, load_without_secrets
from environments.model import Backup
from steps.latent_faults.backups import has_chosen, is_on_another_device

NAS, SEED = load_environment(find_environment("nas")), load_without_secrets(find_environment("seed"))


def with_repository(environment, repository):
    backup = Backup.model_construct(repository=repository, password=mock.Mock())
    return environment.model_copy(update={"backup": backup})


@pytest.mark.parametrize(
    ("repository", "place"),
    [
        *((path, "a path on the file server") for path in ("/srv/b", "backups", "local:/b", "rest:http+unix:///s:/b")),
        *((f"rest:http://{host}:8000/", "the file server itself") for host in ("LocalHost", "127.0.1.1", "[::1]")),
        ("s3:172.31.0.5/bucket", "the NAS"),
        ("sftp://me@172.31.0.5:22//b", "the NAS"),
        ("sftp:me@srv-nfs01:/b", "the site's machine srv-nfs01"),
        ("s3:https://172.31.9.12:9000/b", "a host"),
        ("sftp:pve3:/b", "a host"),
        ("rclone:remote:b", "only rclone knows"),
        *((other, "") for other in ("b2:bucket:b", "s3:s3.example.org/b", "sftp:srv-nfs01@172.31.0.50:/172.31.0.5")),
    ],
)
def test_repository_on_a_device_of_the_site_does_not_prove_the_promise(repository, place):
    limit = find_design_limits(with_repository(NAS, repository)).get("M3")
    assert place in limit.reason if place else limit is None


def test_backups_of_machines_alone_do_not_prove_it_and_are_no_choice(environment):
    machines_only = environment.model_copy(update={"backup": None})
    assert machines_only.machine_backups
    assert "M3" in find_design_limits(machines_only)
    assert lacks_choice(machines_only)


def test_designs_with_backups_prove_it():
    designs = [load_without_secrets(file) for file in FOLDER.glob("*.toml")]
    assert {"M3" in find_design_limits(design) for design in designs if design.backup} == {False}


def test_each_remedy_of_the_messages_ends_the_failure(tmp_path):
    with pytest.raises(AssertionError) as failure:
        has_chosen(SEED)
    indented = re.findall(r"(?:^    .*\n?)+", NO_CHOICE, re.MULTILINE)
    remedies = [*re.findall("`(.*?)`", str(failure.value)), *indented]
    assert [next(iter(tomllib.loads(lines))) for lines in remedies] == ["backup", "without"] * 2
    for lines in remedies:
        (tmp_path / "my.toml").write_text(f'extends = ["seed"]\n{lines}')
        has_chosen(load_without_secrets(tmp_path / "my.toml"))


@pytest.mark.parametrize(
    ("server", "error", "message"),
    [
        ("172.31.0.1", AssertionError, "is on the host pve"),
        ("alias.example.org", AssertionError, "is on a host"),
        ("unknown.example.org", NotTested, "finds no address"),
        ("pve.example.org", NotApplicable, "is on a host"),
    ],
)
def test_other_names_and_addresses_of_a_host_are_found(server, error, message):
    names = {"pve.example.org": "192.0.2.5 STREAM", "alias.example.org": "192.0.2.5 STREAM"}
    target = mock.Mock(environment=with_repository(SEED, f"rest:http://{server}/"))
    target.shell.run = lambda _, script: mock.Mock(stdout=names.get(script.split()[-1], ""))
    target.shell.check.return_value = "127.0.0.1/8"
    target.hypervisor.on.return_value.call.return_value = [{"cidr": "172.31.0.1/24"}, {"iface": "eno1"}]
    with pytest.raises(error, match=message):
        is_on_another_device(target, target.environment.backup)
