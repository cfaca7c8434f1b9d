"""All machines lose their power again and again while the site is written to: `make long SUITE=power-cuts`.

All cuts are rounds of one drill, so the writers start once, and one ledger is compared at the end.
"""

import email
import json
import os
import random
import re
from dataclasses import replace
from unittest import mock

import pytest

from chaos import commands
from chaos.drills import DRILLS
from chaos.record.history import ORDER, UPDATE, History, StoredItem
from chaos.record.ledger import PREFIX
from chaos.runner import DrillRun
from common.verdict import Verdict
from lab.edge.imap import ImapServer
from lab.paths import Paths
from provisioning.session import open_session
from tests.plugins.test_real_plugins import FOLDER, list_plugins
from tests.support.lab_plugins import LabSite

pytestmark = [pytest.mark.lab, pytest.mark.faults]
DESIGN, SEED = os.environ.get("HAPROOF_DESIGN", "lab"), int(os.environ.get("HAPROOF_SEED") or 1)
CUTS, SHOP_CUTS = int(os.environ.get("HAPROOF_CUTS") or 20), 5
OFF_S = 2
LATEST_S = 6  # after the target is steady; that is the longest interval of any writer
MAILBOX = ImapServer(Paths.default().run / "mail").maildir


def cut_repeatedly(env, count, out, say):
    """Returns the drill's record, if nothing was lost and the target was healthy again after each cut."""
    delays_s = random.Random(SEED).sample([hundredths / 100 for hundredths in range(100 * LATEST_S)], count)
    say(f"seed {SEED}: {count} cuts")

    class RepeatedRun(DrillRun):
        def _plan(self, roles, timers):
            (faults,) = super()._plan(roles, timers)
            self.drill = replace(self.drill, rounds=count)
            return [
                [replace(fault, step=replace(fault.step, after_s=delay_s, hold_s=OFF_S)) for fault in faults]
                for delay_s in delays_s
            ]

    repeat = f"make long SUITE=power-cuts SEED={SEED}"
    with mock.patch.object(commands, "DrillRun", RepeatedRun), commands._lock_target(env, DESIGN, repeat) as locked:
        result = commands._run_drill(*locked, DRILLS["everything-off"], SEED, repeat, out)
    for writes in result.writes:
        say(f"{writes.item_type}: {writes.acknowledged} confirmed, {len(writes.lost + writes.unsaved)} lost")
    assert [one for one in (*result.drill_findings, *result.unrecovered) if one.verdict is not Verdict.PROVEN] == []
    assert len(result.faults) == count
    assert {"post", "upload", UPDATE} <= {writes.item_type for writes in result.writes}
    assert [writes for writes in result.writes if writes.unsaved or writes.finding.verdict is not Verdict.PROVEN] == []
    (file,) = out.rglob("verdict.json")
    return History.read(file.parent)


def test_no_confirmed_post_update_or_upload_is_lost(tmp_path, say):
    cut_repeatedly(DESIGN, CUTS, tmp_path, say)


def list_mails():
    return {file for folder in ("new", "cur") for file in (MAILBOX / folder).iterdir()}


def list_mailed_orders(files):
    """Each order has an address of its own, which the mails to the customer and to the shop both name."""
    messages = [email.message_from_bytes(file.read_bytes()) for file in files]
    texts = [str(message["To"]) for message in messages]
    texts += [
        (part.get_payload(decode=True) or b"").decode(errors="replace") for one in messages for part in one.walk()
    ]
    return {name for text in texts for name in re.findall(rf"{PREFIX}\d+-([\w-]+)@", text)}


@pytest.mark.skipif(not FOLDER, reason="needs a folder: make long SUITE=shop-power-cuts PLUGINS=FOLDER")
def test_no_order_is_lost_and_no_mail_names_one_that_is_gone(tmp_path, say):
    LabSite(open_session(DESIGN)).install([plugin for plugin in list_plugins() if plugin.name == "woocommerce"])
    file = tmp_path / "shop.toml"
    file.write_text(f"extends = [{json.dumps(DESIGN)}]\n[wordpress]\ntest_shop = true\n")
    earlier = list_mails()
    history = cut_repeatedly(str(file), SHOP_CUTS, tmp_path / "out", say)
    mailed = list_mailed_orders(list_mails() - earlier)
    stored = {item.name for item in history.select(StoredItem) if item.item_type == ORDER}
    say(f"{len(stored)} orders are stored, and mails name {len(mailed)}")
    assert len(mailed) > SHOP_CUTS
    assert mailed - stored == set()
