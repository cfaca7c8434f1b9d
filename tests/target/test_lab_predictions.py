"""The lab's built target, described as an existing site: the loss of each machine is predicted, and then measured."""

import json

import pytest

from environments.load import find_environment, load_environment
from environments.roles import Role
from provisioning.session import open_session
from results.drill_verdict import DrillVerdict
from tests.support.live_lab import wait_until_healthy
from tests.target.test_owner import run

pytestmark = [pytest.mark.lab, pytest.mark.owner]
LAB = load_environment(find_environment("lab"))
SQL, NFS = LAB.with_role(Role.NDB_SQL)[0], LAB.with_role(Role.NFS)[0]
OTHERS = "\n".join(
    f'other_machines.{one.name} = "{one.addresses.get("cluster") or one.addresses["database"]}"'
    for one in LAB.machines
    if one not in LAB.cluster_machines
)
FILE = """\
name = "mine"
kubeconfig = "{kubeconfig}"
site.url = "http://{lab.wordpress.vip}"
site.database = "{lab.sql_address}"
{others}
chaos = {{ allowed = true, probes_per_second = 10 }}

[hypervisor]
provider = "lab"
api_url = "{lab.hypervisor.api_url}"
ca = "{lab.hypervisor.ca}"
token_id = "{lab.hypervisor.token_id}"
token = "file:{lab.hypervisor.token.path}"
tag = "{lab.tag}"
"""


@pytest.mark.parametrize("machine", LAB.machines, ids=lambda machine: machine.name)
def test_kind_of_loss_is_predicted(machine, tmp_path, say):
    built, file = open_session("lab"), tmp_path / "mine.toml"
    wait_until_healthy(built)  # which also writes the kubeconfig
    file.write_text(FILE.format(kubeconfig=built.state.kubeconfig, lab=built.environment, others=OTHERS))
    words = ("chaos", "run", f"machine-{machine.name}", f"--env={file}", "--chaos=mine", f"--out={tmp_path}")
    code, _ = run(say, "haproof", *words)
    result = json.loads(next(tmp_path.glob("mine/*/verdict.json")).read_text())
    predicted, loss = DrillVerdict(**result).predicted, DrillVerdict(**result).visitors.worst
    if machine in (SQL, NFS):  # chaos.stop_after_s ends the drill
        assert (code, predicted.down_s, loss.kind) == (3, None, "down")
    elif machine not in LAB.cluster_machines:  # the cluster does not show what the site needs of it
        assert (code, predicted.kind) == (0, "unknown")
    else:
        assert (code, predicted.kind) == (0, "nothing" if loss.only_forgiven or loss.kind == "slow" else loss.kind)
