"""PHP's sessions in the lab's image, on MariaDB. tests/durability has what depends on NDB."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import psutil
import pytest

from lab.mirror.recipes.wordpress import WordPress
from provisioning.actions.session_table import SESSIONS
from tests.support.live_ndb import build_recipe
from tests.support.live_site import live_site, private_network, query, use_loopback
from tests.support.sessions import COUNT, WORDPRESS, Visitor, create_table

pytestmark = pytest.mark.emulation
SILENCE_S = 4
STRICT = "ini_set('session.use_strict_mode', 1);"
AT_BOTH = pytest.mark.parametrize("start", ["", WORDPRESS], ids=["script", "WordPress"])


@pytest.fixture(scope="module")
def site(environment, tmp_path_factory):
    """Without the lab's Cloudflare."""
    build_recipe(WordPress())  # it needs this computer's network
    folder = tmp_path_factory.mktemp("site")
    settings = use_loopback(environment, folder).model_copy(update={"mail": None})
    with private_network(), live_site(settings, folder) as running:
        create_table()
        yield running


@pytest.fixture
def visitor(site):
    query(f"DELETE FROM {SESSIONS}")
    yield Visitor(site)
    for file in (site.volume / ".haproof-sessions").iterdir():
        file.unlink()


@pytest.fixture
def pool():
    with ThreadPoolExecutor() as threads:
        yield threads


def write_file(visitor, age_s=0):
    """As a NAS that maps all users shows it."""
    file = visitor.site.volume / f".haproof-sessions/sess_{visitor.id}"
    file.write_text("n|i:41;")
    os.chown(file, 1024, 100)
    file.chmod(0o666)
    os.utime(file, (time.time() - age_s,) * 2)
    return file


@contextmanager
def stopped_keeper(site):
    children = psutil.Process(site.pid).children(recursive=True)
    (keeper,) = (child for child in children if child.cmdline()[-1:] == ["/etc/haproof/sessions-keeper.php"])
    keeper.suspend()
    try:
        yield
    finally:
        keeper.resume()


def test_request_without_a_session_loads_one_file(visitor):
    assert (
        visitor.send("echo implode(preg_grep('/session/', get_included_files()));").text == "/etc/haproof/sessions.php"
    )
    assert not query(f"SELECT 1 FROM {SESSIONS}")


def test_session_is_the_same_with_and_without_wordpress_and_needs_no_folder(site, visitor):
    folder = site.volume / ".haproof-sessions"
    folder.rmdir()
    try:
        pages = (COUNT, WORDPRESS + COUNT, COUNT + WORDPRESS, f"{WORDPRESS} $wpdb->close(); unset($wpdb); {COUNT}")
        assert [visitor.send(code, "POST").text for code in pages] == ["1", "2", "3", "4"]
    finally:
        folder.mkdir()
        os.chown(folder, 33, 33)
    assert visitor.id not in str(query(f"SELECT * FROM {SESSIONS}")) + site.log


def test_session_file_of_a_mapped_user_goes_on_until_it_is_destroyed(visitor):
    file = write_file(visitor)
    assert visitor.site.visit().request("GET", f"/.haproof-sessions/{file.name}").status_code == 403
    assert [visitor.send(STRICT + COUNT).text, visitor.count()] == ["42", "43"]
    visitor.send("session_start(); session_destroy();")
    assert visitor.count() == "1"


def test_only_expired_sessions_are_deleted(site, visitor, pool):
    idle, old, recent = Visitor(site), Visitor(site), Visitor(site)
    files = [write_file(old, 1500), write_file(recent, 1300)]
    assert [old.count(), idle.count(), visitor.count()] == ["1", "1", "1"]
    query(f"UPDATE {SESSIONS} SET expires = expires - 1441")
    held = visitor.hold(pool)
    recent.send("session_start(); session_gc();")
    visitor.let_go()
    assert held.result().ok
    assert [file.exists() for file in files] == [False, True]
    assert [idle.count(), visitor.count(), recent.count()] == ["1", "3", "42"]


def test_use_without_a_change_keeps_a_session(visitor):
    visitor.count()
    query(f"UPDATE {SESSIONS} SET expires = 0")
    visitor.send("session_start();")
    assert query(f"SELECT expires - UNIX_TIMESTAMP() > 1400, holder FROM {SESSIONS}") == ((1, 0),)


def test_long_request_keeps_its_lock(visitor, pool):
    held, second = visitor.hold(pool), pool.submit(visitor.count)
    time.sleep(SILENCE_S + 3)
    assert not second.done()
    visitor.let_go()
    assert (held.result().text, second.result()) == ("1", "2")


@AT_BOTH
def test_lock_of_a_silent_replica_ends_and_its_late_write_is_refused(site, visitor, pool, start):
    """Its connection stays open, as that of a lost worker does."""
    with stopped_keeper(site):
        held, started_s = visitor.hold(pool, "$_SESSION['n'] = 100;", start), time.monotonic()
        assert visitor.count() == "1"
        assert SILENCE_S <= time.monotonic() - started_s < 3 * SILENCE_S
        visitor.let_go()
        assert (held.result().status_code, held.result().text[:35]) == (503, "Your change may not have been saved")
    assert visitor.count() == "2"


@pytest.mark.parametrize(
    ("code", "next_count"),
    [
        ("session_start(['read_and_close' => true]);", "2"),
        (f"{COUNT} session_abort();", "2"),
        (f"{COUNT} session_reset();", "2"),
        (f"{COUNT} $_SESSION = [];", "1"),
        (f"{COUNT} session_write_close(); $_SESSION = [];", "3"),
        (f"{COUNT} no_such_function();", "3"),
        (f"{COUNT} register_shutdown_function(fn() => exit);", "3"),
        (f"{WORDPRESS} {COUNT} add_action('shutdown', fn() => $_SESSION['n'] = 7);", "8"),
        (f"{WORDPRESS} {COUNT} $a = $b = new class {{ function __destruct() {{ $_SESSION['n'] = 7; }} }};", "8"),
        (f"{WORDPRESS} ob_start(fn($text) => $_SESSION['n'] = 7); {COUNT}", "8"),
        (f"{COUNT} mysqli_report(MYSQLI_REPORT_ERROR | MYSQLI_REPORT_STRICT); session_gc();", "3"),
        (f"{COUNT} session_regenerate_id();", "3"),
        (f"{STRICT} {COUNT} session_regenerate_id(true);", "1"),
        (f"session_save_path('/tmp'); {COUNT}", "2"),
    ],
)
def test_request_leaves_what_files_would_and_no_lock(visitor, code, next_count):
    visitor.count()
    assert visitor.send(f"ob_start(); {code}", "POST").status_code != 503
    assert not query(f"SELECT 1 FROM {SESSIONS} WHERE holder")
    assert visitor.count() == next_count


def test_script_keeps_its_buffers_and_sends_its_output_after_the_session(visitor):
    code = f"{COUNT} ob_start(); echo 'hidden'; ob_end_clean(); session_write_close(); echo ob_get_level();"
    assert visitor.send(code, "POST").text == "10"


def test_new_id_has_the_data(site, visitor):
    reply = visitor.send(f"ob_start(); {COUNT} session_regenerate_id(true);")
    assert Visitor(site, reply.cookies["PHPSESSID"]).count() == "2"


def test_strict_mode_accepts_only_ids_of_the_site(site, visitor):
    given = visitor.send(STRICT + COUNT).cookies["PHPSESSID"]
    assert given != visitor.id
    assert Visitor(site, given).send(STRICT + COUNT).text == "2"


@pytest.mark.parametrize("text", ["../../index.php", "a%00b/", "a;b", "%C3%A4", "a" * 257])
def test_id_that_files_refuse_starts_no_session(site, visitor, text):
    reply = Visitor(site, text.replace(";", "%3B")).send("var_export(@session_start() && session_id() !== 'a');")
    assert (reply.status_code, reply.text) == (200, "false")


@pytest.mark.parametrize(
    "handler",
    [
        "new class extends SessionHandler {}",
        "...array_map(fn($name) => [$files, $name], ['open', 'close', 'read', 'write', 'destroy', 'gc'])",
    ],
    ids=["object", "functions"],
)
def test_plugin_keeps_its_own_handler(site, visitor, handler):
    own = f"{WORDPRESS} $files = new SessionHandler(); session_set_save_handler({handler});"
    assert [visitor.send(own + COUNT).text, visitor.send(STRICT + own + COUNT).text] == ["1", "2"]
    assert visitor.send(f"{own} session_start(); echo strlen(session_create_id());").text == "32"
    assert (site.volume / f".haproof-sessions/sess_{visitor.id}").read_text() == "n|i:2;"
    assert not query(f"SELECT 1 FROM {SESSIONS}")


@pytest.mark.parametrize(
    ("setting", "code"),
    [("auto_prepend_file none", WORDPRESS + COUNT), ("session.auto_start 1", COUNT.removeprefix("session_start();"))],
)
def test_session_is_shared_with_settings_of_htaccess(site, visitor, setting, code):
    visitor.count()
    htaccess = site.volume / ".htaccess"
    before = htaccess.read_text()
    htaccess.write_text(f"php_value {setting}\n{before}")
    try:
        assert visitor.send(code).text == "2"
    finally:
        htaccess.write_text(before)
    assert visitor.count() == "3"


@AT_BOTH
def test_session_that_cannot_be_read_confirms_nothing(site, visitor, start):
    query(f"RENAME TABLE {SESSIONS} TO {SESSIONS}_away")
    try:
        assert visitor.send(f"{start} @session_start(); echo 'done';", "POST").status_code == 503
    finally:
        query(f"RENAME TABLE {SESSIONS}_away TO {SESSIONS}")
    assert "haproof: a PHP session has failed: Table" in site.log
    assert visitor.id not in site.log


def test_server_for_the_test_of_a_backup_uses_its_own_files(site):
    code = f"{WORDPRESS.replace('__DIR__', 'getcwd()')} {COUNT} echo ini_get('session.save_handler');"
    command = ["env", "-u", "PHP_INI_SCAN_DIR", "HTTP_HOST=127.0.0.100", "php", "-r", code]
    assert site.execute(None, "", "", command).stdout == "1files"
