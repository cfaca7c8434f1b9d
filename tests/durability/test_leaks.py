"""Nothing leaves Apache and mod_php before NDB has started the second next checkpoint, and readers never wait."""

import socket

import pytest

from provisioning.durability.probe import COMMAND, explain_result
from tests.support.live_site import VIP
from tests.support.saving_site import LIMIT_S

pytestmark = pytest.mark.emulation
WAYS_OUT = (
    "write,redirect",
    "write,say-20-kB",
    "write,say-3-MB,sleep",
    "write,say,fatal-error",
    "write,length,say,flush-all,sleep",
    "write,redirect,flush,sleep",
    "write,drop-buffers,say,flush,sleep",
    "drop-buffers,write,say,flush,sleep",
    "progress,write,say,flush-all,sleep",
    "progress,write-in-own-buffer,say,flush,sleep",
    "replace-callback,write,redirect,flush,sleep",
    "write,replace-callback,drop-buffers,say,flush,sleep",
    "length,say,write-in-shutdown",
    "length,say,write-at-the-very-end",
    "write-on-handle,say",
    "begin,write,mail,commit,say",
)


@pytest.mark.parametrize("method", ["POST", "GET"])
@pytest.mark.parametrize("trial", WAYS_OUT)
def test_confirmation_follows_the_checkpoints(saving, trial: str, method: str) -> None:
    with saving.connect() as database, socket.create_connection((str(VIP), 80), timeout=60) as connection:
        connection.sendall(f"{method} /?trial={trial} HTTP/1.0\r\nHost: {VIP}\r\nContent-Length: 0\r\n\r\n".encode())
        received = b""
        while b"DONE" not in received:
            received += (part := connection.recv(65536))
            assert part, received
        confirmed = saving.read_checkpoint(database.cursor())
        while connection.recv(2**20):
            pass
    assert confirmed >= max(index for event, index in saving.list_events() if event == "write") + 2


@pytest.mark.parametrize("event", ["mail", "call"])
@pytest.mark.parametrize("caller", ["visitor", "cron", "command"])
def test_mail_and_call_follow_the_checkpoints(saving, event: str, caller: str) -> None:
    trial = f"write,{event}"
    if caller == "command":
        assert saving.site.php(f"trial_run('{trial}');").stdout == ""
    else:
        path = "/wp-cron.php" if caller == "cron" else "/"
        assert saving.site.visit().request("GET", path, params={"trial": trial}).text == ""
    (_, written), (name, sent) = saving.await_writes(2) or saving.list_events()
    assert name == event
    assert sent >= written + 2


def test_command_waits_once_at_its_end(saving) -> None:
    with saving.connect() as database:
        assert saving.site.php("trial_run('write,say,write,say,write,say');").exit_code == 0
        ended = saving.read_checkpoint(database.cursor())
    first, _, last = (index for _, index in saving.list_events())
    assert last < first + 4
    assert ended >= last + 2


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "/"),
        ("GET", "/index.php/sample-page/?utm_source=mail"),
        ("GET", "/?s=hello"),
        ("GET", "/?p=999"),
        ("GET", "/?trial=transient,schedule,say"),
        ("POST", "/?trial=transient,say"),
    ],
)
def test_readers_do_not_wait(saving, method: str, path: str) -> None:
    with saving.without_checkpoints():
        reply = saving.site.visit().request(method, path, headers={"X-View-Counter": "on"}, timeout_s=LIMIT_S / 2)
    assert reply.status_code == (404 if "999" in path else 200)
    assert "trial" in path or saving.list_events(), "the view counter has not written"


@pytest.mark.parametrize("path", ["/?unsubscribe=1", "/?trial=schedule,say"])
def test_links_and_forms_wait(saving, path: str) -> None:
    """A page that writes because of its parameters; a form that only schedules something."""
    with saving.connect() as database:
        before = saving.read_checkpoint(database.cursor())
        saving.site.visit().request("POST" if "trial" in path else "GET", path, headers={"X-View-Counter": "on"})
        written = max([before, *(index for _, index in saving.list_events())])
        assert saving.read_checkpoint(database.cursor()) >= written + 2


def test_editor_reads_without_a_wait(saving) -> None:
    editor, settings = saving.site.visit(), saving.site.environment.wordpress
    editor.log_in(settings.admin_user, settings.admin_password.reveal())
    pages = ("/", "/index.php/sample-page/", "/wp-admin/", "/wp-admin/edit.php", "/wp-admin/plugins.php")
    for page in pages:  # a first visit stores defaults
        editor.request("GET", page)
    with saving.without_checkpoints():
        assert {editor.request("GET", page, timeout_s=LIMIT_S / 2).status_code for page in pages} == {200}


def test_probe_finds_a_replica_that_does_not_wait(saving) -> None:
    site = saving.site
    assert explain_result(site.execute(None, None, None, COMMAND)) == ""
    clock = site.folder / "haproof/saving-clock.php"
    text = clock.read_text()
    try:
        clock.write_text(text.replace("// The wait.", "return true;"))
        assert explain_result(site.execute(None, None, None, COMMAND)) == "confirms writes before they are on disk"
    finally:
        clock.write_text(text)


def test_large_download_needs_little_memory(saving) -> None:
    with (saving.site.volume / "large").open("wb") as file:
        file.truncate(200 * 2**20)
    with saving.site.plugin("if (isset($_GET['download'])) { readfile(ABSPATH . 'large'); exit; }"):
        reply = saving.site.visit().request("GET", "/?download", stream=True)
        assert sum(map(len, reply.iter_content(2**20))) == 200 * 2**20
