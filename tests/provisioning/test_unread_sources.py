"""Updates while a repository is down, with this computer's apt in a folder of its own."""

import os
import shutil
import subprocess
from hashlib import sha256

import pytest

from provisioning.actions.system_updates import LIST, UNREAD, describe_updates
from tests.support.web_files import serve_files

NAMES = ("helm", "openssl")


@pytest.mark.skipif(not shutil.which("apt-get"), reason="needs apt")
def test_updates_come_from_the_sources_that_respond(tmp_path):
    files, installed = {}, ""
    for name in NAMES:
        package = f"Package: {name}\nArchitecture: all\n"
        installed += f"{package}Status: install ok installed\nVersion: 1\n\n"
        files[f"/{name}/Packages"] = index = f"{package}Version: 2\nFilename: a.deb\nSize: 1\n".encode()
        files[f"/{name}/Release"] = f"SHA256:\n {sha256(index).hexdigest()} {len(index)} Packages\n"
    for folder in ("etc/apt/apt.conf.d", "var/lib/apt/lists/partial", "var/cache/apt/archives/partial"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "status").write_text(installed)
    (tmp_path / "apt.conf").write_text(f'Dir "{tmp_path}"; Dir::State::status "{tmp_path}/status";')

    def list_updates():
        variables = {"PATH": os.environ["PATH"], "APT_CONFIG": f"{tmp_path}/apt.conf"}
        return subprocess.run(["sh", "-c", LIST], env=variables, capture_output=True, text=True, check=True).stdout

    with serve_files(files) as url:
        sources = "".join(f"deb [trusted=yes] {url}/{name}/ /\n" for name in NAMES)
        (tmp_path / "etc/apt/sources.list").write_text(sources)
        assert describe_updates(list_updates()) == "updates of helm, openssl"
        files["/helm/InRelease"] = files["/helm/Release"] = files["/helm/Packages"] = 403
        listing = list_updates()
        assert (describe_updates(listing), listing.splitlines()[0]) == ("updates of openssl", f"{UNREAD}{url}/helm/")
        files["/openssl/InRelease"] = files["/openssl/Release"] = files["/openssl/Packages"] = 403
        with pytest.raises(subprocess.CalledProcessError):
            list_updates()
