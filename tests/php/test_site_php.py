"""haproof's part of wp-config.php, run by PHP without WordPress, and the ConfigMap that brings it to the replicas."""

import json
import shutil
import subprocess
from types import SimpleNamespace
from unittest import mock

import pytest

from provisioning import php
from provisioning.actions.site import create_manifests
from provisioning.actions.site_files import create_config_map, delete_unused_config_maps

VIP, PUBLIC = "172.31.0.100", "www.example.org"
STATE = "echo json_encode(['hooks' => $GLOBALS['wp_filter'] ?? []] + $_SERVER + get_defined_constants(true)['user']);"


def change(environment, section, **values):
    return environment.model_copy(update={section: getattr(environment, section).model_copy(update=values)})


def run_php(environment, host, code, folder=php.SOURCES, script_name="/index.php"):
    """The output of `code` after the configuration, which the image evaluates in the same way. A warning fails."""
    variables = {"WORDPRESS_CONFIG_EXTRA": php.extra_configuration(environment, str(folder))}
    script = f"$_SERVER['SCRIPT_NAME'] = $_SERVER['REQUEST_URI'] = '{script_name}';"
    script += f"eval(getenv('WORDPRESS_CONFIG_EXTRA')); {code}"
    command = [shutil.which("php"), "-n", "-d", "display_errors=stderr", "-d", "error_reporting=-1", "-r", script]
    variables |= {"HTTP_HOST": host} if host else {}
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def read_state(environment, host):
    """Hooks, server variables and constants. In hex, because links to the VIP in the output are replaced."""
    code = f"ob_start(); {STATE} echo bin2hex(ob_get_clean());"
    return json.loads(bytes.fromhex(run_php(environment, host, code)))


@pytest.mark.parametrize("name", [name for name in php.read_files() if name.endswith(".php")])
def test_file_compiles(name):
    subprocess.run(["php", "-n", "-l"], input=php.read_files()[name], text=True, check=True, capture_output=True)


@pytest.mark.parametrize(
    ("host", "home"),
    [
        (PUBLIC, f"https://{PUBLIC}"),
        ("WWW.Example.org:443", f"https://{PUBLIC}"),
        ("old.example.org", "https://old.example.org"),
        (VIP, f"http://{VIP}"),
        ("another.example.org", f"http://{VIP}"),
        ("", f"http://{VIP}"),
    ],
)
def test_links_use_the_host_of_the_request(environment, host, home):
    state = read_state(change(environment, "edge", former_hosts=("old.example.org",)), host)
    assert (state["WP_HOME"], state["WP_SITEURL"]) == (home, home)
    assert ("HTTPS" in state) == home.startswith("https")


@pytest.mark.parametrize(
    ("host", "url"), [(PUBLIC, f"https://{PUBLIC}"), ("x", f"https://{PUBLIC}"), (VIP, f"http://{VIP}")]
)
def test_stored_links_to_the_vip_are_replaced_in_external_responses(environment, host, url):
    output = run_php(environment, host, f"echo $link = 'http://{VIP}/a', ' ', json_encode($link);")
    assert output == f"{url}/a " + json.dumps(f"{url}/a").replace("/", "\\/")


@pytest.mark.parametrize("host", [PUBLIC, "another.example.org", "", VIP])
def test_xmlrpc_and_application_passwords_work_only_at_the_vip(environment, host):
    hooks = read_state(environment, host)["hooks"]
    for switch in ("xmlrpc_enabled", "wp_is_application_passwords_available"):
        assert (switch in hooks) == (host != VIP)


@pytest.mark.parametrize("host", [PUBLIC, ""])
def test_site_without_public_host_has_only_the_vip(environment, host):
    state = read_state(environment.model_copy(update={"edge": None}), host)
    assert state["WP_HOME"] == f"http://{VIP}"
    assert "xmlrpc_enabled" not in state["hooks"]


def test_security_updates_need_internet_access(environment):
    names = ("WP_AUTO_UPDATE_CORE", "WP_HTTP_BLOCK_EXTERNAL", "AUTOMATIC_UPDATER_DISABLED")
    online, offline = (read_state(change(environment, "wordpress", internet_access=on), VIP) for on in (True, False))
    assert [online.get(name) for name in names] == ["minor", None, None]
    assert [offline.get(name) for name in names] == [None, True, True]


def test_settings_stay_text(environment):
    host = "a'b\\'\"$(HOME)$$é\\"
    environment = change(environment, "edge", former_hosts=(host,))
    assert "$" not in php.extra_configuration(environment)
    assert run_php(environment, VIP, r"echo Haproof\setting('hosts')[1];") == host


@pytest.fixture
def sources(tmp_path, monkeypatch):
    shutil.copytree(php.SOURCES, tmp_path, dirs_exist_ok=True)
    monkeypatch.setattr(php, "SOURCES", tmp_path)
    return tmp_path


def test_configuration_runs_the_rules_for_ndb(environment, sources):
    (sources / "ndb.php").write_text("<?php echo 'ndb';")
    assert run_php(environment, VIP, "", sources) == "ndb"


def test_changed_file_replaces_the_replicas(environment, sources):
    before = create_manifests(environment, "1")[-1]["spec"]["template"]
    assert create_manifests(environment, "1")[-1]["spec"]["template"] == before
    (sources / "more").mkdir()
    (sources / "more/new.php").write_text("<?php")
    config_map, after = create_config_map("default"), create_manifests(environment, "1")[-1]["spec"]["template"]
    assert after != before
    assert config_map["data"]["new.php"] == "<?php"
    assert {"name": "haproof", "configMap": {"name": config_map["metadata"]["name"]}} in after["spec"]["volumes"]
    mount = {"name": "haproof", "mountPath": "/etc/haproof", "readOnly": True}
    assert mount in after["spec"]["containers"][0]["volumeMounts"]


def test_two_files_with_one_name_are_refused(sources):
    (sources / "more").mkdir()
    (sources / "more/site.php").write_text("<?php")
    with pytest.raises(ValueError, match="same name"):
        php.read_files()


def test_only_config_maps_without_a_replica_set_are_deleted():
    cluster, current = mock.Mock(), create_config_map("default")["metadata"]["name"]
    volumes = [SimpleNamespace(config_map=None), SimpleNamespace(config_map=SimpleNamespace(name="previous"))]
    revisions = [mock.Mock(**{"spec.template.spec.volumes": each}) for each in (volumes, None)]
    cluster.apps.list_namespaced_replica_set.return_value.items = revisions
    stored = [SimpleNamespace(metadata=SimpleNamespace(name=name)) for name in ("old", "previous", current)]
    cluster.core.list_namespaced_config_map.return_value.items = stored
    delete_unused_config_maps(cluster, "default")
    assert [call.args[0] for call in cluster.core.delete_namespaced_config_map.call_args_list] == ["old"]


@pytest.mark.parametrize(
    ("script", "url", "is_sent"),
    [
        ("/wp-admin/install.php", f"https://{PUBLIC}/2027/01/04/hello-world/", False),
        ("/wp-admin/install.php", "https://api.wordpress.org/translations/core/1.0/", True),
        ("/wp-cron.php", f"https://{PUBLIC}/", True),
    ],
)
def test_installer_sends_no_request_to_the_public_host(environment, script, url, is_sent):
    code = f"""class WP_Error {{}} $response = false;
    foreach ($GLOBALS['wp_filter']['pre_http_request'][10] ?? [] as $hook) {{
        $response = $hook['function'](...array_slice([$response, [], '{url}'], 0, $hook['accepted_args']));
    }}
    echo json_encode($response === false);"""
    assert json.loads(run_php(environment, PUBLIC, code, script_name=script)) == is_sent


@pytest.mark.parametrize("public_forms", [True, False])
@pytest.mark.parametrize("script", ["/index.php", "/xmlrpc.php", "/wp-admin/admin-ajax.php", "/wp-login.php"])
def test_passwords_of_staff_need_a_passage_wherever_access_may_be_absent(environment, public_forms, script):
    environment = change(environment, "edge", public_forms=public_forms)
    code = "echo json_encode(isset($GLOBALS['wp_filter']['check_password']));"
    assert json.loads(run_php(environment, PUBLIC, code, script_name=script)) == (script != "/wp-login.php")
