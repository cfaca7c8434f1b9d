"""Files as people save them give the settings of a clean file, or an error with line and cause, and no secret."""

import pytest

from environments.load import FILES_MAX, EnvironmentInvalid, load_environment
from environments.secret import SecretRef
from environments.text import FILE_MAX_BYTES

CLEAN = 'name = "blog"\nextends = ["lab"]\n\n[wordpress]\ntitle = "Café Zürich"\n'
SECRET = "made-up-pass"
WORKER = '\n[[machines]]\nname = "srvk8s-worker04"\nvmid = 12{0}\nrole = "worker"\naddresses.cluster = "172.31.0.2{0}"'


def load(folder, content):
    file = folder / "blog.toml"
    file.write_bytes(content if isinstance(content, bytes) else content.encode())
    return load_environment(file)


@pytest.mark.parametrize(
    "content", [CLEAN.encode("utf-8-sig"), CLEAN.replace("\n", "\r\n"), CLEAN.replace("\n", "\r"), CLEAN.rstrip()]
)
def test_file_of_any_editor_has_the_same_settings(tmp_path, content):
    assert load(tmp_path, content) == load(tmp_path, CLEAN.replace("é", r"\u00e9"))


INVALID = {
    "UTF-16": (CLEAN.encode("utf-16"), "save the file as UTF-8"),
    "UTF-16 without a mark": (CLEAN.encode("utf-16-be"), "save the file as UTF-8"),
    "Windows-1252": (CLEAN.encode("cp1252"), "line 5 has a character in another encoding"),
    "no-break space": (CLEAN.replace('= "Caf', '=\xa0"Caf'), "line 5, column 8); look there for"),
    "zero width space": (CLEAN.replace("title", "\u200btitle"), "an invisible character"),
    "curly quotes": (CLEAN.replace('"Café Zürich"', "“Café Zürich”"), "straight quotation marks"),
    "one curly quote": (CLEAN.replace('Zürich"', "Zürich”"), "(at line 5, column 22)"),
    "Markdown": (f"```toml\n{CLEAN}```\n", "``` of Markdown"),
    "cut off": (f"{CLEAN}vip_clients = [\n", "(at end of document)"),
    "a machine twice": (CLEAN + WORKER.format(4) + WORKER.format(5), "srvk8s-worker04 is in this file twice"),
    "password in a repository": (
        f'{CLEAN}[backup]\nrepository = "rest:https://blog:{SECRET}@backup.example.org/"',
        "backup.repository: has a password",
    ),
    "password in a URL": (f'{CLEAN}[hypervisor]\napi_url = "https://root:{SECRET}"', "hypervisor.api_url: "),
    "password as an address": (f'{CLEAN}database_clients = "{SECRET}/8"', "wordpress.database_clients: "),
    "password as a name": (f'{CLEAN}admin_user = "editor:{SECRET}"', "wordpress.admin_user: "),
    "password as a table": (f'{CLEAN}[backup]\nvariables = "AWS_SECRET_ACCESS_KEY={SECRET}"', "backup.variables: "),
    "password as a reference": (f'{CLEAN}database_password = "{SECRET}"', "env:NAME"),
    "password without quotes": (f"{CLEAN}database_password = {SECRET}\n", "Invalid value (at line 6, column 21)"),
    "too large": (CLEAN + "#" * FILE_MAX_BYTES, "is larger than 1 MiB"),
    "deep lists": (f"{CLEAN}a = {'[' * 5000}{']' * 5000}", "maximum recursion depth"),
    "lists that only the parser takes": (f"{CLEAN}a = {'[' * 400}{']' * 400}", "wordpress.a: unknown key"),
    "deep keys": (f"{CLEAN}{'a.' * 30}a = 1", "a key of more than 20 parts"),
    "extends itself": (CLEAN.replace('"lab"', '"./blog.toml"'), "extends itself"),
    "too many files": (CLEAN.replace('"lab"', '"lab", ' * FILES_MAX), f"at most {FILES_MAX} files"),
    "leaves out what is not there": (f'without = ["egde"]\n{CLEAN}', "without[0]: expected the name of a table"),
}


@pytest.mark.parametrize(("content", "message"), INVALID.values(), ids=INVALID)
def test_error_has_the_cause_and_no_secret(tmp_path, content, message):
    with pytest.raises(EnvironmentInvalid) as raised:
        load(tmp_path, content)
    assert message in str(raised.value)
    assert SECRET not in str(raised.value)


def test_file_leaves_out_tables_and_machines_of_its_design(tmp_path):
    environment = load(tmp_path, f'without = ["edge", "srv-tunnel01"]\n{CLEAN}')
    assert (environment.edge, len(environment.machines)) == (None, 10)


def test_secret_that_a_windows_editor_has_saved(tmp_path):
    (tmp_path / "secret").write_bytes("pässwort-€\r\n".encode("utf-8-sig"))
    assert SecretRef.model_validate(f"file:{tmp_path}/secret").reveal() == "pässwort-€"
