"""Shoppers of a real WooCommerce share nothing through the page caches of the lab's target in `--env`.

`make cache PLUGINS=FOLDER` runs these tests. They leave the plugin on the target.
"""

from functools import partial
from pathlib import Path

import pytest
import requests

from certificate.pytest_plugin import EXIT_INCONCLUSIVE
from common import background
from common.page_cache import GRACE_S, LIFETIME_S, read_cache_label
from common.poll import poll
from environments.roles import Role
from health.page_cache import connect_reader
from provisioning.session import open_session
from steps.site.page_cache import TOOLBAR, Caches, await_stored, check_own_pages, find_woocommerce
from tests.plugins.test_real_plugins import FOLDER
from tests.support.lab_plugins import LabSite
from tests.support.live_lab import wait_until_healthy
from tests.support.shop import Product
from tests.target.test_owner import run

pytestmark = [
    pytest.mark.lab,
    pytest.mark.shop,
    pytest.mark.skipif(not FOLDER, reason="needs a folder: make cache PLUGINS=FOLDER"),
]


@pytest.fixture(scope="module")
def site(pytestconfig):
    site = LabSite(open_session(pytestconfig.option.env))
    environment = site.session.environment
    assert (environment.hypervisor.provider, len(environment.cache_machines)) == ("lab", 2)
    site.install([Path(FOLDER) / "woocommerce"])
    Product.create(site, stock=10)
    assert find_woocommerce(connect_reader(environment)), "the scenario would use only its own cart"
    return site


def test_shoppers_an_editor_and_a_reader_see_nothing_of_each_other(site, pytestconfig, say):
    env = pytestconfig.option.env
    code, output = run(say, "pytest", "features", "--no-build", "--env", env, "-k", "shoppers_do_not_share")
    assert (code, "1 passed" in output) == (EXIT_INCONCLUSIVE, True)  # one scenario tests no whole promise


def read_stored_age_s(client, path="/"):
    """The age of the cached page that a client gets; None if it gets another response, or none."""
    try:
        reply = client.request("GET", path, timeout_s=8)
    except requests.RequestException:
        return None
    if not (reply.ok and (label := read_cache_label(reply.headers)) and label.is_stored):
        return None
    assert not TOOLBAR.search(reply.text)
    assert "Set-Cookie" not in reply.headers
    return label.age_s


def test_without_the_file_server_only_the_reader_gets_a_stored_page(site):
    session, environment = site.session, site.session.environment
    caches, (server,) = Caches(environment), environment.with_role(Role.NFS)
    (shop,) = find_woocommerce(connect_reader(environment))
    shoppers = {count: connect_reader(environment) for count in (1, 2)}
    for count, shopper in shoppers.items():
        shopper.request("POST", shop.add, data={**shop.form, "quantity": count})
        assert check_own_pages(shopper, shop, count, is_editor=False) == []
    editor, reader = site.log_in(requests.Session()), connect_reader(environment)
    reader.session.cookies.set("sbjs_session", "pgs%3D1")  # WooCommerce's order attribution gives it to everybody
    assert [await_stored(one, "/") for one in caches.connect().values()] == [[], []]
    visits = {
        f"{who} {path} {name}": partial(read_stored_age_s, client, path)
        for who, person in {**shoppers, "editor": editor, "reader": reader}.items()
        for name, client in caches.connect(person).items()
        for path in ("/", shop.cart)
    }

    def is_outdated():
        return all(read_stored_age_s(one) > LIFETIME_S + GRACE_S for one in caches.connect().values())

    session.hypervisor.stop(server.vmid)
    try:
        poll("pages that are kept only for outages", is_outdated, timeout_s=120, interval_s=2)
        served = {visit for visit, age_s in background.gather(visits, None, None).items() if age_s is not None}
    finally:
        session.hypervisor.start(server.vmid)
        wait_until_healthy(session, timeout_s=600)
    assert served == {f"reader / {machine.name}" for machine in environment.cache_machines}
    for count, shopper in shoppers.items():
        assert check_own_pages(shopper, shop, count, is_editor=False) == []
