"""On the site of `make home`: a Deployment with an attached ReadWriteOnce volume loses its node.

`make long SUITE=volumes` runs this test in a new lab.
"""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from common.poll import DeadlineExceeded, poll
from existing.advice.prediction import DETACH_S
from results.drill_verdict import DrillVerdict
from results.prediction import RIGHT_WITHIN_S, RIGHT_WITHIN_SHARE
from tests.support.home_site import FIRST, NAME, NODES, VIRTUAL_ADDRESS
from tests.target import test_home_site
from tests.target.test_home_remedies import kubectl, write_file

pytestmark = [pytest.mark.lab, pytest.mark.home]
site, owner = test_home_site.site, test_home_site.owner
EVICTION_S = 40 + 20 + 20 + 30  # grace period, a new leader, the toleration of blog.yaml, termination
STUCK_S = EVICTION_S + DETACH_S + 60
HOLD_S = STUCK_S + 120
FEATURE = f'Feature: Mine\nScenario: Long\nWhen the power of "{{node}}" is cut for {HOLD_S:g} seconds\n'


def is_served(site):
    with requests.Session() as visitor:
        visitor.trust_env = False
        try:
            return visitor.get(f"https://{VIRTUAL_ADDRESS}", verify=str(site.folder / "site.crt"), timeout=2).ok
        except requests.RequestException:
            return False


def test_attached_volume_stays_until_the_printed_taint_releases_it(owner, site):
    node = max(NODES.keys() - {FIRST, test_home_site.find_holder(site)})
    site.run_step("install_stub_csi", *NODES)
    site.run_step("use_attached_volume", node)
    owner.await_health()
    output = owner.run("look.toml", "check")[1]
    assert f"Without {node}: site down until it is back - blog/deployment/press: its Pod never moves" in output
    assert "attached volume (confirmed by a drill)" in output
    commands = "\n".join(re.findall(r"^    # (.*)", owner.printed, re.MULTILINE))
    promised_s = int(re.search(rf"Gain: Without {node}: site down for about (\d+) s[^.]*\. The time counts", output)[1])
    site.check(FIRST, f"install -D /etc/kubernetes/admin.conf {site.folder}/admin.conf")

    (feature := site.folder / "mine.feature").write_text(FEATURE.format(node=node))
    file = write_file(site, f'extends = ["power.toml"]\nname = "{NAME}"\nchaos.stop_after_s = {HOLD_S + 60}')
    with owner.start(file, "chaos", "run", "own-long", "--chaos", NAME) as drill, ThreadPoolExecutor() as pool:
        try:
            assert any(line.startswith(f"injected power cut of {node}") for line in owner.follow(drill))
            cut_s = time.monotonic()
            pool.submit(list, owner.follow(drill))
            with pytest.raises(DeadlineExceeded):
                poll("the site", lambda: is_served(site), timeout_s=STUCK_S, interval_s=5)
            state = kubectl(site, "get pods,volumeattachments -o wide")
            owner.say(state)
            assert re.search(rf"(?s)Terminating.*volumeattachment\S+ +stub\S+ +attached +{node} +true", state)
            site.check(FIRST, "sh -e", commands.encode())
            pasted_s = time.monotonic()
            poll("the site", lambda: is_served(site), timeout_s=HOLD_S - STUCK_S - 20, interval_s=1)
        finally:
            feature.unlink()
            site.ssh(
                FIRST,
                f"kubectl --kubeconfig=/etc/kubernetes/admin.conf taint node {node} node.kubernetes.io/out-of-service-",
            )
    loss = DrillVerdict.read(owner.find_newest("*Z-own-long/verdict.json")).visitors.worst
    measured_s = loss.down_s - (pasted_s - cut_s)
    owner.say(f"down for {loss.down_s:.0f} s, {measured_s:.0f} s of them after the taint; promised: {promised_s} s")
    assert loss.down_s > STUCK_S
    assert abs(measured_s - promised_s) <= max(RIGHT_WITHIN_S, RIGHT_WITHIN_SHARE * measured_s)
