"""A marked secret goes into every text key, URL part and variable; no command prints or stores it."""

import json
import random
import re
import string
import tomllib
from pathlib import Path
from unittest import mock

import pytest
from typer.testing import CliRunner

from certificate.output.evidence import Evidence
from common.errors import ActionFailed
from environments.load import find_environment, load_without_secrets, read_settings
from environments.model import Environment
from environments.private import read_public_text
from environments.site import ExistingSite
from haproof.commands.main import app
from results.redaction import Redactor
from tests.leaks import find_leaks, find_secrets
from tests.support.existing_site import serve_site

SEED = 103
URLS = (
    *("https://§@127.0.0.1/a", "http://me:§@127.0.0.1:1", "http://me:p@§@127.0.0.1:1", "rest:http://me:§/b@127.0.0.1/"),
    *("https://127.0.0.1/a?sig=§", "https://127.0.0.1/?a=b&§", "https://127.0.0.1/#t=§", "https://127.0.0.1/push/§"),
)
SITE = {"name": "home", "kubeconfig": "missing", "site": {"url": "http://127.0.0.1:1"}}
OTHER_COMMANDS = (
    *("plan --report plan.txt", "plan --json", "build", "update", "restore newest", "status --json", "heal"),
    *("load run --plan", "load capacity --plan", "night setup --ci github", "chaos run drain --dry-run"),
)


def create_secret(rng):
    """Letters and digits, which every encoding keeps."""
    return "".join(rng.choice(kind) for kind in (string.ascii_uppercase, string.digits, string.ascii_lowercase) * 5)


def list_text_keys(schema, definitions, keys=()):
    """The path to each text in a model. 0 stands for an item of a list, and `own` for a name of the owner's choice."""
    schema = definitions[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema
    if schema.get("type") == "string" or schema.get("title") == "SecretRef":
        yield keys
        return
    inner = [*schema.get("properties", {}).items(), (0, schema.get("items"))]
    inner += [
        ("own", schema.get("additionalProperties")),
        *(("OWN", one) for one in schema.get("patternProperties", {}).values()),
    ]
    for key, one in inner:
        yield from list_text_keys(one, definitions, (*keys, key)) if isinstance(one, dict) else ()
    for one in schema.get("anyOf", ()):
        yield from list_text_keys(one, definitions, keys)


def put(settings, keys, value):
    if not keys:
        return value
    settings = settings if isinstance(settings, list if keys[0] == 0 else dict) else None
    if keys[0] == 0:
        return [put(settings[0] if settings else None, keys[1:], value), *(settings or [])[1:]]
    return {**(settings or {}), keys[0]: put((settings or {}).get(keys[0]), keys[1:], value)}


def render(value):
    if isinstance(value, dict):
        return "{" + ",".join(f"{json.dumps(key)}={render(one)}" for key, one in value.items()) + "}"
    return f"[{','.join(map(render, value))}]" if isinstance(value, list) else json.dumps(value)


def fail_with_all_settings(*_, **__):
    """As a machine or a library might: with whole values, and their last parts alone."""
    text = Path("a.toml").read_text().partition("#")[2].partition("\n")[2]
    raise ActionFailed(f"no target: {text} {' '.join(re.findall(r'[A-Za-z0-9]{15}', text))}")


@pytest.fixture
def folder(tmp_path, monkeypatch):
    (work := tmp_path / "work").mkdir()
    monkeypatch.chdir(work)
    monkeypatch.setenv("XDG_STATE_HOME", str(work / "state"))
    return work


def run(command):
    return CliRunner().invoke(app, [*command.split(), "--env=a.toml"], catch_exceptions=False)


@pytest.mark.slow
@pytest.mark.parametrize("model", [Environment, ExistingSite])
def test_secret_in_any_text_key_is_in_no_output(folder, monkeypatch, model):
    """Each key gets a URL with a secret. `report` and one other command run, and fail where they open the target."""
    monkeypatch.setattr("provisioning.session.import_provider", fail_with_all_settings)
    monkeypatch.setattr("provisioning.session.identify_target", fail_with_all_settings)
    monkeypatch.setattr("existing.cluster.session.import_provider", mock.Mock())
    rng, schema, reports = random.Random(SEED), model.model_json_schema(), 0
    base = SITE if model is ExistingSite else read_settings(find_environment("lab"))
    for keys in dict.fromkeys(list_text_keys(schema, schema["$defs"])):
        secret, file = create_secret(rng), Path("a.toml")
        settings = put(base, keys, rng.choice(URLS).replace("§", secret))
        lines = [f"# {create_secret(rng)}", *(f"{key} = {render(value)}" for key, value in settings.items())]
        file.write_text("\n".join(lines))
        secrets, other = [secret, lines[0][2:]], rng.choice(OTHER_COMMANDS)
        printed = run("report --out report.txt").output + run(other).output + read_public_text(file, Redactor())
        file.unlink()
        assert find_secrets(printed.encode(), secrets) + find_leaks(folder, secrets) == [], (keys, other, printed)
        reports += Path("report.txt").exists()
        Path("report.txt").unlink(missing_ok=True)
    assert reports >= 5


@pytest.mark.parametrize("url", URLS)
def test_report_has_no_secret_of_any_url_part_or_variable(folder, monkeypatch, url):
    rng = random.Random(f"{SEED} {url}")
    inline, hook, password = secrets = [create_secret(rng) for _ in range(3)]
    monkeypatch.setenv("HOOK", url.replace("§", hook))
    monkeypatch.setenv("PASSWORD", password)
    repository = url.replace("me:", "").replace("§", inline)  # one with a password is refused
    Path("a.toml").write_text(
        f'extends = ["lab"]\nwordpress.title = "{password}"\nnightly.heartbeat = "env:HOOK"\n'
        f'backup = {{ repository = "{repository.replace("/b@", "@")}", password = "env:PASSWORD" }}'
    )
    monkeypatch.setattr("haproof.report.open_session", mock.Mock(side_effect=ActionFailed(" ".join(secrets))))
    result = run("report --out ../report.txt")
    assert (result.exit_code, find_secrets(result.output.encode(), secrets)) == (0, [])
    assert find_leaks(folder.with_name("report.txt"), secrets) == []


@pytest.mark.slow
def test_existing_site_is_checked_and_reported_without_its_secrets(folder):
    rng = random.Random(SEED)
    comment, command, path, variable = secrets = [create_secret(rng) for _ in range(4)]
    with serve_site(folder) as site:
        container = site.objects["/apis/apps/v1/deployments"]["items"][0]["spec"]["template"]["spec"]["containers"][0]

        container["env"] = [{"name": "DB_HOST", "value": f"mysql://wp:{variable}@127.0.0.1:3306/wp"}]
        more = f'watch = ["{site.url}/push/{path}"]  # {comment}\nchaos.health_command = "true -p{command}"'
        file = Path(site.write_file(more))
        printed = site.run("check")[1] + site.run("report", "--out=report.txt")[1]
        site.api_is_up = lambda: False
        printed += site.run("report", "--out=later.txt")[1]
    file.unlink()
    assert find_secrets(printed.encode(), secrets) + find_leaks(folder, secrets) == []
    published = tomllib.loads(Path("out/home/latest/environment.toml").read_text())
    assert (published["chaos"], published["watch"]) == ({"health_command": "(hidden)"}, [f"{site.url}/push/(hidden)"])
    assert "node3" in Path("report.txt").read_text().partition("===== parts of the site\n")[2]
    assert "node3" in Path("later.txt").read_text().partition("===== parts of the site at the last run\n")[2]
    assert Path("state/haproof/history.sqlite").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("kind", ["seed", "site"])
def test_report_is_written_with_a_secret_missing(folder, kind):
    site = 'name = "a"\nkubeconfig = "k"\nsite = { url = "http://127.0.0.1:1", user = "me", password = "env:UNSET" }'
    Path("a.toml").write_text(site if kind == "site" else 'extends = ["seed"]\nedge.api_token = "env:UNSET"')
    assert run("report --out report.txt").exit_code == 0
    assert "the environment variable UNSET is not set" in Path("report.txt").read_text()


@pytest.mark.parametrize(
    "command", ["mysql -pplum-tree! -e 'DO 1'", "ssh db 'MYSQL_PWD=plum-tree! mysql'", "a --password=plum-tree!"]
)
def test_password_of_the_health_command_is_hidden_in_its_output(folder, command):
    Path("a.toml").write_text(
        "\n".join(f"{key} = {render(one)}" for key, one in {**SITE, "chaos": {"health_command": command}}.items())
    )
    assert (
        Redactor.of(load_without_secrets(Path("a.toml"))).text("mysql: plum-tree! is wrong")
        == "mysql: (hidden) is wrong"
    )


def test_crashed_drill_leaves_no_secret_and_changes_only_its_own_folder(folder):
    def crash():
        with Evidence(own.with_name("run")).recording(Redactor(["a password"])):
            own.with_name("run").joinpath("log").write_text("a password")
            raise KeyError

    (own := folder / "notes").touch()
    own.chmod(0o644)
    with pytest.raises(KeyError):
        crash()
    assert [path.stat().st_mode & 0o777 for path in (own, folder / "run")] == [0o644, 0o700]
    assert (folder / "run/log").read_text() == "(hidden)"
