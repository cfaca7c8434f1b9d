import pytest

from tests.support.live_ndb import live_ndb
from tests.support.live_plugins import PluginSite


@pytest.fixture(scope="package")
def cluster(environment):
    with live_ndb(environment) as running:
        yield running


@pytest.fixture(scope="module")
def installed_site(cluster, tmp_path_factory) -> PluginSite:
    folder = tmp_path_factory.mktemp("site")
    return PluginSite.install(cluster, folder, folder.name)


@pytest.fixture
def site(installed_site: PluginSite) -> PluginSite:
    """A site without notices, and without the tables `t` and `u`."""
    installed_site.query("DROP TABLE IF EXISTS u, t; DELETE FROM wp_options WHERE option_name LIKE 'haproof%'")
    (installed_site.folder / "php.log").write_text("")
    return installed_site
