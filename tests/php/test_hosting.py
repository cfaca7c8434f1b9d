"""The steps of features/hosting.feature in the lab's image: they pass, and fail when what they watch is broken."""

import email
import email.policy
import os
import time
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from common.poll import poll
from load.workers.visit import COMMENT_MARK
from provisioning.actions import updates
from provisioning.actions.session_table import SESSIONS
from provisioning.actions.site import create_manifests
from provisioning.php import extra_configuration
from steps.cluster.pods import Pod
from steps.site import hosting
from steps.site.wordpress import read_page
from tests.sabotage.layers.hosting import LOCAL_SESSIONS, WRONG_MAIL_PASSWORD
from tests.support.live_site import query

pytestmark = pytest.mark.emulation
REPLICAS = (Pod("replica", "127.0.0.1", "worker"),)


@pytest.fixture
def tunnels(site):
    return SimpleNamespace(at=lambda _, visitor=None: visitor or site.visit())


@pytest.fixture
def container(site):
    """The declared container. A replica runs with it again after the test."""
    yield create_manifests(site.environment, "1")[-1]["spec"]["template"]["spec"]["containers"][0]
    site.replace()


def test_site_runs_without_php_errors(site, edge):
    assert "http://127.0.0.100/" in read_page(site.visit())
    page = edge.public.get("/").text
    assert "https://www.example.org/" in page
    assert "127.0.0.100" not in page
    assert " in /etc/haproof" not in site.log


def test_warm_up_requests_the_front_page(site):
    container = create_manifests(site.environment, "1")[-1]["spec"]["template"]["spec"]["containers"][0]
    before = site.log.count('"GET / HTTP')
    assert site.execute(None, "", "", container["lifecycle"]["postStart"]["exec"]["command"]).exit_code == 0
    assert site.log.count('"GET / HTTP') > before


@pytest.mark.parametrize(("arguments", "result"), [((), '"offered":{}'), (("99.0",), "no longer offers it")])
def test_updater_has_a_result_without_offers(site, arguments, result):
    output = site.execute(None, "", "", updates.build_command("127.0.0.100", *arguments)).stdout
    assert result in output.partition(updates.RESULT)[2]


def test_dumps_and_logs_scenario(site, files, tunnels, container):
    written = hosting.write_dumps_and_logs(files)
    hosting.refuses_dumps_and_logs(written, REPLICAS, tunnels)
    site.replace(args=container["args"][:-2])
    with pytest.raises(AssertionError, match=r"expected debug\.log to be refused, found status 200"):
        hosting.refuses_dumps_and_logs(written, REPLICAS, tunnels)


def test_only_dumps_and_logs_are_refused_in_any_spelling(site, edge, files):
    private = [
        "a.sql.tar.gz",
        "a.sql.zip",
        "a.sql~",
        "debug.log.1",
        "debug.log-20260101.gz",
        "php_errorlog",
        "a.wpress",
    ]
    private += ["backup_2026-01-01-0000_Site_0123456789ab-db.gz", "a.sqlite"]
    public = ["catalog.pdf", "changelog.txt", "a.log.png", "mode.sql.js", "sql", "blog", "photos.zip", "dialog.gz"]
    files.write("/wp-content/", "Require all granted\n", ".htaccess")
    paths = files.write("/wp-content/", "text", *private, *public)
    statuses = {path.rpartition("/")[2]: edge.public.get(path).status for path in paths}
    assert statuses == dict.fromkeys(private, 403) | dict.fromkeys(public, 200)
    path = paths[0]
    for spelling in (f"/{path}", f"/x/..{path}", f"{path}?a.css", f"{path}/a.css", path.replace(".sql", "%2Esq%6c")):
        assert edge.public.get(spelling).text != "text", spelling


def test_sessions_scenario_with_a_new_replica_for_each_request(site, files, container):
    def replace_replica(**changes):
        return SimpleNamespace(at=lambda _, visitor: site.replace(**changes) or visitor or site.visit())

    page = hosting.serve_session_page(files)
    hosting.session_goes_on(page, REPLICAS, replace_replica())
    assert not query(f"SELECT 1 FROM {SESSIONS}")
    assert not list((site.volume / ".haproof-sessions").iterdir())
    with pytest.raises(AssertionError, match="expected the session to count 2, found status 200: 1"):
        hosting.session_goes_on(page, REPLICAS, replace_replica(args=[*container["args"], *LOCAL_SESSIONS]))


def test_simultaneous_requests_scenario(files, tunnels):
    page = hosting.serve_session_page(files)
    hosting.session_is_locked(page, REPLICAS, tunnels)
    unlocked = (
        "session_start(); $n = ($_SESSION['n'] ?? 0) + 1; session_write_close(); usleep(500000); session_start();"
    )
    (page,) = files.write("/", f"<?php {unlocked} echo $_SESSION['n'] = $n;", "unlocked.php")
    with pytest.raises(AssertionError, match="expected the session to count all 4 requests, found 3"):
        hosting.session_is_locked(page, REPLICAS, tunnels)


@pytest.fixture
def target(site):
    return SimpleNamespace(environment=site.environment, database=SimpleNamespace(query=lambda sql: list(query(sql))))


schedule = contextmanager(hosting.schedule_post)


def run_in_wordpress(shell, code):
    return shell.run("php", "-r", f"$_SERVER['HTTP_HOST'] = '127.0.0.100'; require '/var/www/html/wp-load.php'; {code}")


def test_scheduled_post_scenario(site, shell, container, target, monkeypatch):
    with schedule(shell, None) as post:
        hosting.is_published(post, target)
    assert not query(f"SELECT 1 FROM wp_posts WHERE ID = {post}")
    site.replace(command=None)
    monkeypatch.setattr(hosting, "PUBLISHED_TIMEOUT_S", 13)
    with schedule(shell, None) as post, pytest.raises(AssertionError, match="status future: its event has not run"):
        hosting.is_published(post, target)
    assert "publish_future_post" not in query("SELECT option_value FROM wp_options WHERE option_name = 'cron'")[0][0]
    monkeypatch.setattr(hosting, "PUBLISHED_TIMEOUT_S", 0)
    with schedule(shell, None) as post:
        run_in_wordpress(shell, "wp_unschedule_hook('publish_future_post');")
        with pytest.raises(AssertionError, match="status future: WordPress has no event for it"):
            hosting.is_published(post, target)


def test_post_that_is_scheduled_while_other_events_run_is_published(site, shell, target):
    """After the first event, wp-cron.php stores the list of events that it has read at its start."""
    running = site.volume / "running"
    wait = "touch(ABSPATH . 'running'); for ($i = 0; $i < 300 && glob(ABSPATH . 'running'); $i++) usleep(100000);"
    with site.plugin(f"add_action('first', function () {{ {wait} }});"):
        run_in_wordpress(shell, "foreach (['first', 'second'] as $hook) wp_schedule_single_event(time(), $hook);")
        poll("the first event", running.exists, timeout_s=90)
        with schedule(shell, None) as post:
            running.unlink()
            hosting.is_published(post, target)


@pytest.mark.parametrize(
    ("status", "due_s", "plugin", "is_restored"),
    [
        ("future", 1800, "", True),
        ("future", -3600, "", True),
        ("future", -2 * 86400, "", False),
        ("draft", 1800, "", False),
        ("future", 1800, "add_action('init', fn() => remove_action('future_post', '_future_post_hook', 5));", False),
    ],
)
def test_which_scheduled_posts_get_their_event_back(site, shell, container, status, due_s, plugin, is_restored):
    site.replace(command=None)
    due = int(time.time()) + due_s
    date = time.strftime("%F %T", time.gmtime(due))
    with site.plugin(plugin), schedule(shell, None) as post:
        values = f"post_type = 'post', post_status = '{status}', post_date_gmt = '{date}'"
        query(f"UPDATE wp_posts SET {values} WHERE ID = {post}")
        run_in_wordpress(shell, "wp_unschedule_hook('publish_future_post');")
        assert site.visit().request("GET", "/wp-cron.php").ok
        event = run_in_wordpress(shell, f"echo wp_next_scheduled('publish_future_post', [{post}]);")
    assert event == (str(due) if is_restored else "")


@pytest.fixture
def read_new_mail(site, inbox):
    before = set(inbox.iterdir())
    return lambda: [
        email.message_from_bytes(path.read_bytes(), policy=email.policy.default) for path in {*inbox.iterdir()} - before
    ]


@pytest.fixture
def admin(site):
    client, settings = site.visit(), site.environment.wordpress
    client.log_in(settings.admin_user, settings.admin_password.reveal())
    return client


def test_mail_scenario(site, shell, read_new_mail):
    hosting.sends_mail(shell, site.environment)
    (message,) = read_new_mail()
    assert (message["To"], message["Return-Path"]) == ("editor@example.org", "<site@example.org>")
    assert message["From"].addresses[0].addr_spec == "site@example.org"
    assert "https://www.example.org/" in message.get_content()
    assert "127.0.0.100" not in str(message)
    with site.plugin(WRONG_MAIL_PASSWORD), pytest.raises(AssertionError, match=r"found: .*authenticate"):
        hosting.sends_mail(shell, site.environment)


def test_no_mail_goes_to_a_server_with_an_unknown_certificate(site, shell, read_new_mail):
    without_ca = 'add_action("phpmailer_init", fn($mailer) => $mailer->SMTPOptions = []);'
    with site.plugin(without_ca), pytest.raises(AssertionError, match="expected the mail server to accept"):
        hosting.sends_mail(shell, site.environment)
    assert read_new_mail() == []


@pytest.mark.parametrize(("text", "count"), [("Hello", 1), (f"{COMMENT_MARK}0123abcd", 0)])
def test_only_comments_of_load_tests_send_no_mail(site, admin, read_new_mail, text, count):
    post = admin.publish("News", "text")
    query("DELETE FROM wp_comments")  # WordPress refuses a second comment within 15 s
    form = {"comment_post_ID": post.id, "author": "A", "email": "a@example.org", "comment": text}
    assert site.visit().request("POST", "/wp-comments-post.php", data=form).is_redirect
    assert len(read_new_mail()) == count


def test_dashboard_warns_only_without_a_way_to_send_mail(site, admin, container):
    def warns():
        return "cannot send e-mail" in read_page(admin, "/wp-admin/")

    assert not warns()
    value = extra_configuration(site.environment.model_copy(update={"mail": None}))
    site.replace(env=[*container["env"], {"name": "WORDPRESS_CONFIG_EXTRA", "value": value}])
    assert warns()
    with site.plugin('add_action("phpmailer_init", "__return_null");'):
        assert not warns()
    with site.plugin('add_filter("pre_wp_mail", "__return_true");'):
        assert not warns()


@pytest.mark.parametrize(("path", "target"), [("/wp-content", "/wp-content/"), ("/wp-content?a=b", "/wp-content/?a=b")])
def test_redirect_to_a_folder_keeps_https(site, edge, path, target):
    assert edge.public.get(path).header("location") == f"https://www.example.org{target}"
    assert site.visit().request("GET", path).headers["Location"] == f"http://127.0.0.100{target}"


def test_folder_outside_the_site_is_no_reason_for_a_redirect(site, edge):
    assert edge.public.get("/etc").header("location") == edge.public.get("/none").header("location").replace(
        "none", "etc"
    )


def test_maintenance_mode_ends_with_its_file(site):
    flag = site.volume / ".maintenance"
    flag.write_text("<?php $upgrading = time();")
    os.utime(flag, (0, 1000))  # OPcache keeps no file that is newer than 2 s
    try:
        assert site.visit().request("GET", "/").status_code == 503
    finally:
        flag.unlink()
    assert site.visit().request("GET", "/").status_code == 200


def test_htaccess_closes_a_folder_and_raises_the_upload_limit(site, files):
    (closed,) = files.write("/wp-content/", "text", "backup.zip")
    files.write("/wp-content/", "deny from all\n", ".htaccess")
    assert site.visit().request("GET", closed).status_code == 403
    (script,) = files.write(
        "/", "<?php echo ini_get('upload_max_filesize'), ini_get('opcache.revalidate_freq');", "a.php"
    )
    assert site.visit().request("GET", script).text == "16M60"
    files.write("/", "php_value upload_max_filesize 64M\n", ".htaccess")
    assert site.visit().request("GET", script).text == "64M60"


def test_image_alone_has_the_official_ones_weaknesses(site, edge, files, container):
    (script,) = files.write(
        "/", "<?php echo ini_get('upload_max_filesize'), ini_get('opcache.revalidate_freq');", "a.php"
    )
    variables = [variable for variable in container["env"] if variable["name"] != "PHP_INI_SCAN_DIR"]
    (site.volume / "index.php").unlink()
    (site.volume / "wp-includes/version.php").unlink()
    (site.volume / "wp-config.php").unlink()
    site.replace(command=None, args=["apache2-foreground"], env=variables)
    assert read_page(site.visit())
    assert site.visit().request("GET", script).text == "2M2"
    assert edge.public.get("/wp-content").header("location") == "http://www.example.org/wp-content/"
