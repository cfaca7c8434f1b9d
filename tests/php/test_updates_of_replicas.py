"""An update is one step for two replicas with one volume, on the WordPress that `init` names."""

import html
import os
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from common.poll import poll
from tests.support.current_wordpress import build_current_image
from tests.support.live_site import VIP, private_network, query, use_loopback
from tests.support.two_replicas import Replica, two_replicas
from tests.support.versioned_plugin import HEADER, OFFER, create_files, describe_version, pack

pytestmark = pytest.mark.emulation
OLD, NEW = describe_version(1), describe_version(2)
MAINTENANCE = "Briefly unavailable for scheduled maintenance"
UPGRADER = "require_once 'wp-admin/includes/class-wp-upgrader.php'; $skin = new Automatic_Upgrader_Skin();"
UPDATE_AUTOMATICALLY = """
add_filter('automatic_updater_disabled', '__return_false');
add_filter('auto_update_plugin', '__return_true');
add_filter('wp_doing_cron', '__return_true');
add_filter('auto_plugin_update_send_email', '__return_false');
add_action('automatic_updates_complete', function ($results) {
    echo is_wp_error($result = $results['plugin'][0]->result) ? $result->get_error_code() : 'updated';
});
wp_maybe_auto_update();
"""


@pytest.fixture(scope="module")
def replicas(environment, tmp_path_factory):
    image, folder = build_current_image(), tmp_path_factory.mktemp("site")
    environment = use_loopback(environment, tmp_path_factory.mktemp("secrets")).model_copy(update={"mail": None})
    with private_network(), two_replicas(environment, folder, image) as both:
        yield both


@pytest.fixture(scope="module")
def administrator(replicas):
    """At the second replica."""
    client, site = replicas[1].visit(str(VIP)), replicas[1].environment.wordpress
    client.log_in(site.admin_user, site.admin_password.reveal())
    client.signer = None  # as a browser; a signature cannot cover a form with a file
    return client


@dataclass
class Trial:
    """Version 1 runs on both replicas, and the second one updates it."""

    other: Replica
    updater: Replica
    name: str

    @property
    def content(self):
        return self.other.volume / "wp-content"

    @property
    def file(self):
        return f"{self.name}/{self.name}.php"

    def write(self, folder, files):
        for path, text in files.items():
            file = self.content / folder / path
            file.parent.mkdir(exist_ok=True)
            shutil.chown(file.parent, 33, 33)
            file.write_text(text)
            shutil.chown(file, 33, 33)
            os.utime(file, (1000, 1000))  # OPcache keeps no file that is newer than 2 s

    def offer(self, **options):
        (self.content / f"{self.name}.zip").write_bytes(pack(create_files(self.name, 2, **options)))

    def get(self, path="/", replica=None):
        return (replica or self.other).visit(str(VIP)).request("GET", path, timeout_s=90)

    def read_versions(self):
        pages = [self.get(replica=replica) for replica in (self.other, self.updater)]
        assert [page.status_code for page in pages] == [200, 200], self.other.log[-2000:]
        return {page.headers.get(HEADER) for page in pages}

    def wait_for_pause(self):
        poll("the pause", (self.content / "paused").exists, timeout_s=60, interval_s=0.05)
        (self.content / "paused").unlink()

    def run_command(self, before=""):
        """As `wp plugin update` does it."""
        update = f"(new Plugin_Upgrader($skin))->bulk_upgrade(['{self.file}']);"
        return self.updater.php(f"{UPGRADER} {before} {update} echo implode($skin->get_upgrade_messages());")

    @contextmanager
    def request_in_flight(self, pause_s=4):
        """It has loaded the first stage. It must end with the old version."""
        with ThreadPoolExecutor(1) as pool:
            page = pool.submit(self.get, f"/?pause={pause_s}")
            self.wait_for_pause()
            yield
            assert (page.result().status_code, page.result().headers.get(HEADER)) == (200, OLD)


@pytest.fixture
def trial(replicas):
    trial = Trial(*replicas, name=f"trial{os.urandom(4).hex()}")
    trial.write("plugins", create_files(trial.name, 1))
    trial.offer()
    set_option("active_plugins", f'a:1:{{i:0;s:{len(trial.file)}:"{trial.file}";}}')
    with trial.other.plugin(OFFER.format(name=trial.name)):
        assert trial.read_versions() == {OLD}
        yield trial
    assert " in /etc/haproof" not in trial.other.log + trial.updater.log


def set_option(name, value):
    query(f"UPDATE wp_options SET option_value = '{value}' WHERE option_name = '{name}'")


def find(pattern, page):
    match = re.search(pattern, page.text)
    assert match, page.text[-2000:]
    return html.unescape(match[1])


def send_ajax(administrator, action, **form):
    nonce = find(r'_wpUpdatesSettings = \{"ajax_nonce":"(\w+)"', administrator.request("GET", "/wp-admin/plugins.php"))
    form |= {"action": action, "_ajax_nonce": nonce}
    reply = administrator.request("POST", "/wp-admin/admin-ajax.php", data=form, timeout_s=90)
    assert reply.json()["success"], reply.text


def prepare_ajax(trial, administrator):
    return lambda: send_ajax(administrator, "update-plugin", plugin=trial.file, slug=trial.name)


def prepare_upload(trial, administrator):
    form = administrator.request("GET", "/wp-admin/plugin-install.php?tab=upload")
    data = {"_wpnonce": find(r'name="_wpnonce" value="(\w+)"', form)}
    files = {"pluginzip": (f"{trial.name}.zip", pack(create_files(trial.name, 2)))}
    question = administrator.request("POST", "/wp-admin/update.php?action=upload-plugin", data=data, files=files)
    link = find(r'update-from-upload-overwrite" href="([^"]+)"', question)
    return lambda: administrator.request("GET", f"/wp-admin/{link}", timeout_s=90)


def prepare_command(trial, _):
    return trial.run_command


def prepare_automatic_update(trial, _):
    return lambda: trial.updater.php(UPDATE_AUTOMATICALLY)


@pytest.mark.parametrize("prepare", [prepare_ajax, prepare_upload, prepare_command, prepare_automatic_update])
def test_update_waits_for_requests_and_then_runs_everywhere(trial, administrator, prepare):
    update = prepare(trial, administrator)
    with trial.request_in_flight():
        update()
        assert trial.read_versions() == {NEW}


def test_theme_is_updated_in_one_step(trial, administrator):
    ((former,),) = query("SELECT option_value FROM wp_options WHERE option_name = 'template'")
    set_option("active_plugins", "a:0:{}")
    trial.write("themes", create_files(trial.name, 1, is_theme=True))
    trial.offer(is_theme=True)
    try:
        for option in ("template", "stylesheet"):
            set_option(option, trial.name)
        with trial.request_in_flight():
            send_ajax(administrator, "update-theme", slug=trial.name)
            assert trial.read_versions() == {NEW}
    finally:
        for option in ("template", "stylesheet"):
            set_option(option, former)


def test_deletion_waits_for_requests_and_a_new_installation_runs_everywhere(trial, administrator):
    with trial.request_in_flight():
        set_option("active_plugins", "a:0:{}")
        send_ajax(administrator, "delete-plugin", plugin=trial.file, slug=trial.name)
    install = f"(new Plugin_Upgrader($skin))->install(WP_CONTENT_DIR . '/{trial.name}.zip');"
    assert trial.updater.php(f"{UPGRADER} {install} activate_plugin('{trial.file}');").exit_code == 0
    assert trial.read_versions() == {NEW}


def test_wordpress_itself_is_updated_in_one_step(trial):
    volume = trial.other.volume
    names = ("readme.html", "wp-includes/version.php", "wp-admin/includes/update-core.php", "index.php")
    files = {name: (volume / name).read_text() if name.endswith(".php") else "" for name in names}
    for name in ("index.php", "wp-includes/version.php"):  # PHP loads the first one before wp-config.php
        files[name] += f"\nheaders_sent() || header('X-New: {name}', false);"
    files["index.php"] = files["index.php"].replace("<?php", "<?php header('X-New: index.php', false);", 1)
    (trial.content / "core.zip").write_bytes(pack({f"wordpress/{name}": text for name, text in files.items()}))
    packages = "['full' => WP_CONTENT_DIR . '/core.zip', 'partial' => '', 'new_bundled' => '', 'no_content' => '']"
    offer = f"(object) ['response' => 'upgrade', 'version' => '9', 'packages' => (object) {packages}]"
    with trial.request_in_flight():
        done = trial.updater.php(f"{UPGRADER} echo json_encode((new Core_Upgrader($skin))->upgrade({offer}));")
        assert re.fullmatch(r'"[\d.]+"', done.stdout), done
        assert trial.get().headers["X-New"].startswith("index.php, wp-includes/version.php")
    assert re.search(r'"POST /wp-admin/upgrade.php\?step=upgrade_db HTTP/1.1" 200', trial.other.log)


def test_wordpress_finds_a_fatal_error_on_another_replica_and_no_visitor_meets_it(trial):
    trial.offer(is_broken=True)
    seen = set()
    with ThreadPoolExecutor(1) as pool:
        update = pool.submit(trial.updater.php, UPDATE_AUTOMATICALLY)
        while not update.done():
            page = trial.get()
            seen.add((page.status_code, MAINTENANCE in page.text or page.headers.get(HEADER)))
            time.sleep(0.05)
    assert update.result().stdout == "plugin_update_fatal_error_rollback_successful"
    assert seen == {(200, OLD), (503, True)}
    assert trial.read_versions() == {OLD}


def test_failed_update_is_taken_back_before_the_site_opens(trial):
    done = trial.run_command("add_filter('upgrader_post_install', fn() => new WP_Error('test', 'It has failed.'));")
    assert "It has failed." in done.stdout
    assert trial.read_versions() == {OLD}


@contextmanager
def paused_update(trial, hook):
    """An update that waits at a hook until the file `go` exists."""
    wait = "touch(WP_CONTENT_DIR . '/paused'); while (!@unlink(WP_CONTENT_DIR . '/go')) usleep(50000);"
    with ThreadPoolExecutor(1) as pool:
        update = pool.submit(trial.run_command, f"add_filter('{hook}', function ($value) {{ {wait} return $value; }});")
        try:
            trial.wait_for_pause()
            yield
        finally:
            (trial.content / "go").touch()
            update.result()
            (trial.content / "go").unlink(missing_ok=True)


def test_site_is_open_during_the_download(trial):
    with paused_update(trial, "upgrader_pre_download"):
        assert trial.read_versions() == {OLD}


def test_closed_site_shows_its_maintenance_page_and_stays_ready(trial):
    with paused_update(trial, "upgrader_clear_destination"):
        for replica in (trial.other, trial.updater):
            page = trial.get(replica=replica)
            assert (page.status_code, page.headers["Cache-Control"]) == (503, "no-store")
            assert MAINTENANCE in page.text
        assert trial.get("/wp-includes/version.php").status_code == 200
        assert trial.get("/wp-load.php?haproof-edition").status_code == 204
        assert trial.get("/haproof-locks?updater").status_code == 403
        trial.write("", {"maintenance.php": "<?php echo 'Back soon: ', basename(WP_CONTENT_DIR);"})
        assert trial.get().text == "Back soon: wp-content"
        (trial.content / "maintenance.php").unlink()
    assert trial.read_versions() == {NEW}


def test_site_is_back_with_the_old_plugin_when_the_updater_is_killed_between_its_moves(trial):
    trial.run_command("add_filter('upgrader_clear_destination', fn() => exec('kill -9 ' . getmypid()));")
    assert not (trial.content / "plugins" / trial.name).exists()
    assert trial.read_versions() == {OLD}


def test_site_is_back_when_the_replica_of_the_updater_is_lost(trial):
    with paused_update(trial, "upgrader_post_install"):
        assert trial.get().status_code == 503
        trial.updater.replica.close()
        page = trial.get()
    trial.updater.replace()
    assert (page.status_code, page.headers[HEADER]) == (200, NEW)


def test_update_does_not_wait_for_a_replica_that_is_gone(trial):
    (gone := trial.other.volume / ".haproof-updates/replicas" / str(VIP + 2)).touch()
    trial.run_command()
    assert trial.read_versions() == {NEW}
    assert not gone.exists()


def test_update_changes_nothing_while_a_request_does_not_end(trial):
    with trial.request_in_flight(pause_s=50):
        assert "Nothing was changed" in trial.run_command().stdout
        assert trial.read_versions() == {OLD}
