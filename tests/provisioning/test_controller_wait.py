"""A build ends only when kubelet has replaced the controller manager: a drill reads its limits from that Pod."""

import subprocess

import pytest

from provisioning.actions.control_plane import CONFIGURE


@pytest.mark.parametrize(("uids", "exit_code", "reads"), [("old old '' old new newer", 0, 5), ("old", 1, 91)])
def test_script_waits_for_a_new_pod(tmp_path, uids, exit_code, reads):
    """`uids` are what the API answers, one after the other; the last one stays."""
    programs = f"""
        kubectl() {{
            echo >> reads; set -- {uids}
            for _ in $(tail -n +2 reads | tr '\\n' x | fold -w 1); do test $# = 1 || shift; done
            printf %s "$1"
        }}
        kubeadm() {{ :; }}; sleep() {{ :; }}
    """
    done = subprocess.run(["sh", "-c", programs + CONFIGURE], cwd=tmp_path, capture_output=True, check=False)
    assert (done.returncode, len((tmp_path / "reads").read_text())) == (exit_code, reads)
