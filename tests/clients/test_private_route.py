"""No password goes to a plain address of a network. tests/php/test_private_logins.py has the routes at work."""

import pytest

from clients.wordpress import WordPressClient


@pytest.mark.parametrize("url", ["http://192.0.2.1", "http://127.0.0.1.example.org", "http://localhost@example.org"])
def test_client_without_a_route_sends_no_password(url):
    client = WordPressClient(url)
    for send in (
        lambda: client.log_in("editor", "password"),
        lambda: client.install("title", "editor", "password", "editor@example.org"),
        lambda: client.make_application_password("name"),
    ):
        with pytest.raises(ValueError, match="no password is sent"):
            send()
