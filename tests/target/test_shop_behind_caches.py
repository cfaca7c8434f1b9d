"""Shoppers of a real WooCommerce share nothing through the page caches of the lab's target in `--env`.

`make cache PLUGINS=FOLDER` runs this test. It leaves the plugin on the target.
"""

from pathlib import Path

import pytest
import requests

from certificate.pytest_plugin import EXIT_INCONCLUSIVE
from chaos.page_cache import connect_reader
from provisioning.session import open_session
from steps.site.page_cache import find_woocommerce
from tests.plugins.test_real_plugins import FIRST_PAGES, FOLDER
from tests.support.lab_plugins import TIMEOUT_S, LabSite
from tests.support.shop import Product
from tests.target.test_owner import run

pytestmark = [
    pytest.mark.lab,
    pytest.mark.shop,
    pytest.mark.skipif(not FOLDER, reason="needs a folder: make cache PLUGINS=FOLDER"),
]


def test_shoppers_an_editor_and_a_reader_see_nothing_of_each_other(pytestconfig, say):
    env = pytestconfig.option.env
    site = LabSite(open_session(env))
    environment = site.session.environment
    assert (environment.hypervisor.provider, len(environment.cache_machines)) == ("lab", 2)
    site.install([Path(FOLDER) / "woocommerce"])
    administrator = site.log_in(requests.Session())
    for path in FIRST_PAGES:
        assert administrator.request("GET", path, timeout_s=TIMEOUT_S).status_code < 400, site.log[-2000:]
    Product.create(site, stock=10)
    assert find_woocommerce(connect_reader(environment)), "the scenario would use only its own cart"

    code, output = run(say, "pytest", "features", "--no-build", "--env", env, "-k", "shoppers_do_not_share")
    assert (code, "1 passed" in output) == (EXIT_INCONCLUSIVE, True)  # one scenario tests no whole promise
