"""Releases of WordPress: what the lab offers, what a build plans, and when a release is overdue."""

import io
import json
import zipfile
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from unittest import mock

import pytest
from starlette.testclient import TestClient

from clients.ssh import CommandResult
from common.errors import ActionFailed
from common.verdict import NotTested
from lab.wordpress_org import create_app
from provisioning.action import Interruption
from provisioning.actions import updates
from steps.site.updates import up_to_date


@pytest.fixture
def php(monkeypatch):
    """Replaces the execution of commands in the site's one replica."""
    pod = mock.Mock(**{"metadata.deletion_timestamp": None, "status.container_statuses": [mock.Mock(ready=True)]})
    monkeypatch.setattr(updates, "site_pods", lambda _: [pod])
    monkeypatch.setattr(updates, "execute", execute := mock.Mock())
    return execute


def printed(result):
    return CommandResult(0, f"Notice of a plugin\n{updates.RESULT}{json.dumps(result)}\n<!-- cached -->", "")


def offer(ages_h):
    """The output of a site with 6.9.4; an age of None is unknown."""
    now = datetime.now(UTC)
    dates = {name: format_datetime(now - timedelta(hours=age_h)) if age_h else "" for name, age_h in ages_h.items()}
    return printed({"installed": "6.9.4", "offered": dates})


@pytest.mark.parametrize("ages_h", [{"6.9.4": None}, {"6.9.5": 23}, {"7.0": 900, "6.9.4": 900}])
def test_fresh_patch_and_new_branch_are_not_overdue(php, ages_h):
    php.return_value = offer(ages_h)
    up_to_date(mock.Mock(), ("replica",))
    assert php.call_count == 1


@pytest.mark.parametrize(
    ("ages_h", "error", "message"),
    [
        ({"6.9.5": 25}, AssertionError, "6.9.5 pending for more than a day"),
        ({"6.9.5": None}, NotTested, "date is unknown"),
        ({}, NotTested, "no response"),
    ],
)
def test_old_or_unknown_patch_does_not_pass(php, ages_h, error, message):
    php.return_value = offer(ages_h)
    with pytest.raises(error, match=message):
        up_to_date(mock.Mock(), ("replica",))


def test_build_installs_the_latest_patch_of_the_branch_with_consent(php):
    offers = offer({"7.0": 1, "6.9.10": 1, "6.9.9": 1})
    php.side_effect = [offers, offers, printed("Another update is currently in progress.")]
    precaution = mock.Mock(plan=list)
    action = updates.SitePatched(mock.Mock(), precaution)
    (line,) = action.pending()
    assert isinstance(line, Interruption)
    assert line.startswith("update WordPress from 6.9.4 to 6.9.10")
    with pytest.raises(ActionFailed, match="Another update"):
        action.apply()
    assert php.call_args.args[3][-1] == "6.9.10"
    precaution.back_up.assert_called_once_with()


def test_site_without_internet_access_is_not_asked(php):
    cluster = mock.Mock(**{"environment.wordpress.internet_access": False})
    assert updates.SitePatched(cluster, mock.Mock()).pending() == []
    assert not php.called


def test_lab_offers_one_release_for_its_image(tmp_path):
    files = {
        "readme.html": "",
        "wp-admin/includes/update-core.php": "",
        "wp-includes/version.php": "$wp_version = '6.1.9';",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    service = TestClient(create_app(tmp_path))
    first = service.post("/core/version-check/1.7/?version=6.1.9").json()["offers"][0]
    assert updates.pending_updates("6.1.9", [first["version"]]) == ["6.1.9.1"]
    package = zipfile.ZipFile(io.BytesIO(service.get(first["download"]).content))
    assert package.read("wordpress/wp-includes/version.php") == b"$wp_version = '6.1.9.1';"
    (second,) = service.post("/core/version-check/1.7/?version=6.1.9.1").json()["offers"]
    assert second["response"] == "latest"
