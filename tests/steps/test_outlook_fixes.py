"""Warnings of software that gets no more fixes. Each test names its day."""

from datetime import UTC, date, datetime
from types import SimpleNamespace
from unittest import mock

import pytest
from kubernetes.client.exceptions import ApiException

from certificate.support import IMAGE_AGE, RUNTIME_FIXES, UNKNOWN
from common.poll import DeadlineExceeded
from environments.load import find_environment, load_environment
from nightly.problems import WARNING, Results
from provisioning.remote import apt
from provisioning.remote.findings import Problem
from steps.latent_faults import fixes

SUPPORTED = load_environment(find_environment("supported"))
TODAY = date(2027, 1, 4)
NODES = "kubelet v1.36.7, containerd://{}, Debian GNU/Linux 13 (trixie), 6.12.0"


def stamp(day):
    return f"{datetime.fromisoformat(f'{day}T12:00Z').timestamp():.0f}\n"


FRESH = (stamp("2026-12-20"),)


def answer(value):
    return mock.Mock(side_effect=[value])


def warn(today=TODAY, php="8.4.12", runtime="2.3.6", images=FRESH, offered=("1.7.28-1", "2.3.6-1")):
    """The warnings by subject. Each argument is what the target answers, or an error."""

    def download(_, url):
        if isinstance(offered, Problem):
            raise offered
        index = "".join(f"Package: containerd.io\nVersion: {version}\n\n" for version in offered)
        return SimpleNamespace(text="SHA256:\n", content=index.encode())

    pods = [mock.Mock(**{"status.phase": "Running", "metadata.deletion_timestamp": None}) for _ in images]
    outputs = [SimpleNamespace(stdout=one) if isinstance(one, str) else one for one in images]
    components = {"PHP": answer(php), "Kubernetes nodes": answer(NODES.format(runtime))}
    with (
        mock.patch.multiple(
            fixes, list_components=answer(components), site_pods=answer(pods), execute=mock.Mock(side_effect=outputs)
        ),
        mock.patch.object(apt, "download", download),
    ):
        return {one.subject: one.text for one in fixes.list_warnings(mock.Mock(environment=SUPPORTED), today)}


def test_fresh_site_has_no_warning():
    assert warn() == {}


def test_oldest_replica_decides_the_age_of_the_image():
    assert warn(images=[stamp("2026-10-06")]) == {}
    text = warn(images=[stamp("2026-12-20"), stamp("2026-10-05")])[IMAGE_AGE]
    assert "from 2026-10-05 (91 days)" in text
    assert "set wordpress.image" in text


@pytest.mark.parametrize(
    ("today", "php", "series", "words"),
    [
        (TODAY, "8.4.1; 8.2.35", "8.2", 'ended on 2026-12-31; set wordpress.image = "wordpress:VERSION-php8.3-apache"'),
        (date(2027, 10, 2), "8.3.30", "8.3", 'ends on 2027-12-31; set wordpress.image = "wordpress:VERSION-php8.4-'),
        (date(2040, 1, 1), "8.5.1", "8.5", "phpX.Y"),
    ],
)
def test_end_of_php_names_a_series_that_lasts(today, php, series, words):
    assert words in warn(today, php)[f"the support of PHP {series}"]


@pytest.mark.parametrize(
    ("later", "words"),
    [
        (["2.4.2-1~debian.13~trixie"], 'gone on to 2.4; set kubernetes.containerd.version = "2.4"'),
        (["2.4.2-1", "2.10.0-1"], 'gone on to 2.10; set kubernetes.containerd.version = "2.4"'),
        (["2.5.0-1"], "it lacks 2.4, which must not be skipped"),
        (["2.4.0~rc.1-1"], ""),
    ],
)
def test_later_series_in_the_source_of_containerd(later, words):
    text = warn(offered=["2.3.6-1~debian.13~trixie", *later]).get(RUNTIME_FIXES, "")
    assert words in text
    assert bool(text) == bool(words)


def test_end_of_containerd_names_the_next_version():
    assert 'kubernetes.containerd.version = "2.3"' in warn(runtime="2.2.10")["the support of containerd 2.2"]


@pytest.mark.parametrize(
    ("answers", "subject"),
    [
        ({"php": ApiException(500)}, "the support of PHP"),
        ({"php": DeadlineExceeded("php", 1, "")}, "the support of PHP"),
        ({"php": "no running Pod"}, "the support of PHP"),
        ({"php": "9.0.1"}, "the support of PHP"),
        ({"runtime": "2.30.0"}, "the support of containerd"),
        ({"images": []}, IMAGE_AGE),
        ({"images": ["0\n"]}, IMAGE_AGE),
        ({"images": [stamp("2026-12-20"), ""]}, IMAGE_AGE),
        ({"images": [ApiException(403)]}, IMAGE_AGE),
        ({"offered": Problem("key", "no route", is_certain=False)}, RUNTIME_FIXES),
        ({"offered": []}, RUNTIME_FIXES),
    ],
)
def test_what_cannot_be_found_out_is_unknown(answers, subject):
    assert list(warn(**answers)) == [f"{subject}{UNKNOWN}"]


def test_night_reports_no_repair_of_what_it_could_not_check():
    before = [f"{WARNING}{subject}" for subject in warn(php="8.2.35", images=[stamp("2026-01-01")])]
    warnings = [SimpleNamespace(subject=subject, text=text) for subject, text in warn(php="no running Pod").items()]
    results = Results(datetime(2027, 1, 4, tzinfo=UTC))
    results.add_record(SimpleNamespace(interrupted="", scenarios=(), warnings=warnings), before)
    assert results.well & set(before) == {f"{WARNING}{IMAGE_AGE}"}
