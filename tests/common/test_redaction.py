"""The filter hides secrets by their form in every wrapping, and changes nothing else."""

import html
import io
import json
import random
import sys
import textwrap
from base64 import b64encode, encodebytes

import pytest
from rich.console import Console
from rich.panel import Panel

from common.redaction.filter import SecretFilter
from common.redaction.streams import OutputFilter

MARK = "Kx7secretPart9"
KEY = f"-----BEGIN EC PRIVATE KEY-----\n{MARK * 4}\n{MARK * 2}\n"
hide = SecretFilter().text
PRIVATE = [
    *(f"https://{login}@git.example.org/a" for login in ("§", "me:§", ":§", "§:", "me:p@§", "me@example.org:§")),
    *(f"rest:https://me:{word}@backup:8000/" for word in ("§/b", "b/§", "a#§", "a?§", "it's§", "12§", "a@b/§", "(§)")),
    *(f"https://example.org/a{query}" for query in ("?t=§", "?p=1&csrf-token=§&b", "?§", "?p=§", "#access_token=§")),
    *(f"https://example.org{query}" for query in ("?a[b]=§==", "/?next=https://a/?b=§", "/?a=1;sig=§", "/?a=b'§")),
    "http://me:123/§@backup.example.org",
    r"https:\/\/me:§@example.org\/?a=1\u0026b=§",
    "http://a:1,redis://:§@b:2",
    "Max retries exceeded with url: /hook?token=§ (Caused by",
    "wp:§@tcp(db:3306)/wp",
    "https://hooks.slack.com/services/T01/B02/§",
    "https://api.telegram.org/bot123:§/sendMessage",
    *(f"https://{hook}" for hook in ("hooks.slack.com/triggers/T01/12/§", "discord.com/api/v10/webhooks/12/§")),
    *(f"https://a.example.org/{path}" for path in ("webhookb2/a@b/IncomingWebhook/§/c", "hooks/§", "api/push/§")),
    "https://hc-ping.com/§/backup",
    'exited lease_token=§ error="closed"',
    "host=db user=wp password=§ dbname=wp",
    "Server=db;User Id=wp;Password=§",
    "  password: §",
    'api_key = "§"',
    "X-Api-Key: §",
    "define( 'DB_PASSWORD', '§' );",
    "CREATE USER wp IDENTIFIED WITH caching_sha2_password BY '§'",
    "Authorization: Bearer §",
    "Authorization: PVEAPIToken=haproof@pve!a=§",
    '{"client_secret": "§"}',
    "MYSQL_PWD=§ mysql",
    "client-key-data: §§",
    "token:\neyJhIjoi§§==",
    f"K10{'0' * 64}::server:§",
    f"{KEY}-----END EC PRIVATE KEY-----",
    KEY,
]
HARMLESS = [
    "kubectl --context=admin@moneyjournal.example get nodes",
    'site.url = "https://www.honeyjars-shop.example"',
    'hypervisor={api_url="https://pve:8006",token_id="haproof@pve!haproof",token="env:PVE_TOKEN"}',
    '{"url":"http://192.0.2.1:8080","user":"editor@example.org","password":"file:/etc/password"}',
    "{'url':'http://pve:80','user':'a@example.org'} http://pve:80,a@example.org",
    "https://pve:8006/api2/json/access/users/root@pam https://example.org/@me ssh://git@example.org/a",
    "docker-pullable://wordpress@sha256:00 docker://wordpress:6.8@sha256:00 sftp:me@nas:/backups",
    "http://192.0.2.1/?p=12&rest_route=/wp/v2/posts, https://example.org/docs#your-first-target /search?q=[term]",
    """Is the site up? jsonpath='{.items[?(@.type=="Ready")]}' <?php $a=1; a?b=c:d""",
    "status.orchardgardeners status.orchard24gardens.example wordpress.admin_password: is missing",
    b64encode(b'{"_type": "https://in-toto.io/Statement/v1"}').decode(),
    "secret: wordpress-database password: incorrect (using password: YES) token: /run/secrets/a1b2c3d4e5f6",
    "https://example.org/hooks/wordpress2024-actions https://example.org/ping/ https://example.org/a/Ab3dE6gH9jK",
    "--token=env:NAME K3S_TOKEN=YOUR_TOKEN PASSWORD=$PASSWORD",
    f"data:image/png;base64,AAA/eyJ{'A' * 40}+eyJ{'B' * 40}",
]
WRAPPERS = [str, json.dumps, repr, html.escape, lambda text: json.dumps(json.dumps(text)), "({}).".format]


@pytest.mark.parametrize("form", PRIVATE)
def test_secret_is_hidden_once_and_json_stays_valid(form):
    text = form.replace("§", MARK)
    for wrap in WRAPPERS[: 3 if "'" in form or "\\" in form else None][: 1 if "\\" in form else None]:
        hidden = hide(wrap(text))
        assert (MARK in hidden, "(hidden)" in hidden, hide(hidden)) == (False, True, hidden)
    assert json.loads(hide(json.dumps({"a": text, "b": "me@example.org"})))["b"] == "me@example.org"


@pytest.mark.parametrize("text", HARMLESS)
def test_harmless_text_stays(text):
    assert [hide(wrap(text)) for wrap in WRAPPERS] == [wrap(text) for wrap in WRAPPERS]


def test_url_keeps_its_host_path_and_names():
    text = f"see (https://me:{MARK}@example.org:8/a@b?p=3&token=abc)."
    assert hide(text) == "see (https://(hidden)@example.org:8/a@b?p=3&token=(hidden))."


def test_secrets_of_kubeadm_are_hidden_after_an_escaped_line_break():
    text = json.dumps(f"Using certificate key:\n{'0a' * 32}\nabcdef.0123456789abcdef")
    assert json.loads(hide(text)) == "Using certificate key:\n(hidden)\n(hidden)"


def test_key_in_a_log_of_json_lines_leaves_the_lines():
    log = "\n".join(json.dumps({"log": line}) for line in [*KEY.splitlines(), "the next line"])
    assert [json.loads(line)["log"] for line in hide(log).splitlines()] == ["(hidden)"] * 3 + ["the next line"]


def test_pictures_stay():
    picture = random.Random(1).randbytes(500_000)
    assert [SecretFilter().content(one) == one for one in (picture, b64encode(picture))] == [True, True]


def test_output_lacks_the_secrets_that_a_command_has_read(capsys):
    output = OutputFilter()
    with output.filtering():
        output.add([MARK])
        sys.stdout.writelines([MARK, "\n"])
    assert capsys.readouterr().out == "(hidden)\n"


def print_in_panel(text, width):
    console = Console(file=io.StringIO(), width=width + 4, force_terminal=True)
    console.print(Panel(text, style="red"))
    return console.file.getvalue()


WRAPPINGS = {
    "indented": lambda text, width: textwrap.fill(text, width + 2, subsequent_indent="  "),
    "by pytest": lambda text, width: textwrap.indent(textwrap.fill(text, width), "E       "),
    "in JSON": lambda text, width: json.dumps(textwrap.fill(text, width)),
    "in a panel": print_in_panel,
    "with CRLF": lambda text, width: "\r\n".join(textwrap.wrap(text, width)),
}


@pytest.mark.parametrize("wrap", WRAPPINGS.values(), ids=WRAPPINGS)
@pytest.mark.parametrize("secret", [MARK, f"{MARK}-and two more"])
def test_secret_that_line_breaks_divide_is_hidden(wrap, secret):
    hide = SecretFilter([secret]).text
    for width in range(8, 40):
        filtered = hide(wrap(f"login:{secret};ok", width))
        assert ("(hidden)" in filtered, "Kx" in filtered, "t9" in filtered) == (True, False, False), filtered


@pytest.mark.parametrize("before", range(40, 60))
def test_secret_in_lines_of_base64_is_hidden(before):
    filtered = SecretFilter([MARK]).content(encodebytes(bytes(before) + MARK.encode() + bytes(30)))
    assert b"(hidden)" in filtered
    assert set(filtered.replace(b"(hidden)", b"").replace(b"\n", b"").strip(b"A=")[1:-1]) <= {ord("A")}


@pytest.mark.parametrize("before", range(3))
def test_secret_that_pytest_has_cut_within_base64_is_hidden(before):
    coded = b64encode(bytes(before) + (MARK * 2).encode()).decode()
    filtered = SecretFilter([MARK * 2]).text(f"assert '{coded[:14]}...{coded[-13:]}' == ''")
    assert (coded[3:9] in filtered, coded[-11:-5] in filtered, filtered.count("(hidden)")) == (False, False, 2)
