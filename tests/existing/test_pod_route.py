"""The password of a site without HTTPS goes through the Kubernetes API, or nowhere. tests/target/ has a real API."""

import pytest

from chaos.existing.ledger import create_login
from clients.private_route import NoRoute
from existing.cluster.session import open_site
from tests.support.existing_site import serve_site


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with serve_site(tmp_path) as served:
        for pod in served.objects["/api/v1/pods"]["items"]:
            pod["status"]["conditions"] = [{"type": "Ready", "status": "True"}]
        yield served


@pytest.mark.parametrize(
    ("status", "cause"),
    [(403, "needs the rights to get and to create pods/portforward"), (404, "no Ready Pod of blog/deployment/press")],
)
def test_password_is_not_sent_if_the_api_forwards_no_port(site, status, cause):
    site.url, respond = "http://blog.example.org", site.respond
    site.respond = lambda request, body: (status, b"") if "portforward" in request.path else respond(request, body)
    login = create_login(open_site(site.write_file(user=True)))
    with pytest.raises(NoRoute, match=cause):
        _ = login.client
    assert ("GET", "/api/v1/namespaces/blog/pods/press-5d9-node2/portforward?ports=80") in site.requests
    assert {method for method, _ in site.requests} == {"GET"}


def test_site_with_https_gets_the_password_itself(site):
    site.url = "https://blog.example.org"
    assert create_login(open_site(site.write_file(user=True))).route is None
