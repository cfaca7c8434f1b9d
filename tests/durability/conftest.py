from unittest import mock

import pytest

from lab.mirror.recipes.mysql import ClusterPrograms, SqlPrograms
from lab.mirror.recipes.wordpress import WordPress
from tests.support.live_ndb import build_recipe
from tests.support.saving_site import LIMIT_S, PROCESSES, saving_site


@pytest.fixture(scope="package")
def running(environment, tmp_path_factory):
    for recipe in (ClusterPrograms(), SqlPrograms(), WordPress()):  # the builds need this computer's network
        build_recipe(recipe)
    limits = {"WAIT_LIMIT_MIN_S": LIMIT_S, "WAIT_AFTER_HEARTBEATS_S": 0, "PROCESSES_MAX": PROCESSES}
    with (
        mock.patch.multiple("provisioning.php", **limits),
        saving_site(environment, tmp_path_factory.mktemp("site")) as site,
    ):
        yield site


@pytest.fixture
def saving(running):
    """The site, with an empty `trials.log`."""
    (running.site.volume / "trials.log").unlink(missing_ok=True)
    return running
