"""Several files are one log."""

import bz2
import gzip
import json
import lzma
import random
from collections import Counter
from itertools import pairwise

import pytest

from load.access_log import read_access_log
from load.logs.files import LogUnreadable
from tests.load.test_load_access_log import MIDNIGHT_S, create_line, create_steady_log

VARIED = [create_line(f"/{'a' * (second % 17)}", MIDNIGHT_S + second) for second in range(300)]


def format_text(host, path, at_s):
    return f"{host}:443 {create_line(path, at_s)}"


def format_caddy(host, path, at_s):
    return json.dumps({"ts": at_s, "request": {"method": "GET", "host": host, "uri": path}, "status": 200}) + "\n"


def write_files(folder, contents):
    for name, content in contents.items():
        (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return [folder / name for name in contents]


@pytest.mark.parametrize("seed", range(25))
def test_splitting_compressing_and_reordering_never_change_the_peak(tmp_path, seed):
    rng = random.Random(seed)
    rush_s, format_line = rng.randrange(-600, 300), rng.choice((format_text, format_caddy))
    offsets_s = [*rng.choices(range(-90_000, 90_000), k=300), *rng.choices(range(rush_s, rush_s + 400), k=700)]
    hosts, paths = ("example.org", "other.example"), ("/", "/about/", "/launch/?ref=news", "/a.css")
    requests = [(rng.choice(hosts), rng.choice(paths), MIDNIGHT_S + offset_s) for offset_s in sorted(offsets_s)]
    lines = [format_line(*request) + rng.choice(("", "", "[php:warn] PHP Warning: a\n")) for request in requests]
    whole = read_access_log(*write_files(tmp_path, {"whole": "".join(lines)}), site_hosts=hosts[:1])
    slots = Counter(at_s // 5 for host, path, at_s in requests if host == hosts[0] and path != "/a.css")
    assert whole.peak.pages == max(sum(slots[first + step] for step in range(60)) for first in slots)

    if rng.random() < 0.5:  # as replicas share the requests; otherwise, as a log is rotated
        rng.shuffle(lines)
    cuts = [0, *sorted(rng.choices(range(len(lines)), k=rng.randint(1, 8))), len(lines)]
    parts = ["".join(lines[start:end]).encode() for start, end in pairwise(cuts)]
    rng.shuffle(parts)
    compressors = (bytes, bytes.rstrip, gzip.compress, bz2.compress, lambda data: lzma.compress(data, preset=0))
    files = write_files(tmp_path, {f"log.{n}": rng.choice(compressors)(part) for n, part in enumerate(parts)})
    rng.shuffle(files)
    assert read_access_log(*files, site_hosts=hosts[:1]).peak == whole.peak


def test_name_does_not_say_how_a_file_is_compressed(tmp_path):
    contents = {"a.gz": create_steady_log(1), "b.xz": gzip.compress(create_steady_log(2).encode())}
    assert read_access_log(*write_files(tmp_path, contents)).peak.rate == 3


def test_file_that_is_given_twice_counts_once(tmp_path):
    (file,) = write_files(tmp_path, {"log": create_steady_log(2)})
    (tmp_path / "current").symlink_to(file)
    assert read_access_log(file, file, tmp_path / "current").peak.rate == 2


@pytest.mark.parametrize(
    "contents",
    [
        {"a": create_steady_log(1), "a.gz": gzip.compress(create_steady_log(1).encode())},
        {"a": "".join(VARIED), "b": "".join(VARIED[:100])},
        {"a": "".join(VARIED[:200]), "b": "".join(VARIED[100:])},
        {"a": "".join(VARIED[100:]), "b": "".join(VARIED[:200])},
    ],
)
def test_copies_and_files_that_overlap_are_refused(tmp_path, contents):
    with pytest.raises(LogUnreadable, match="have the same requests"):
        read_access_log(*write_files(tmp_path, contents))


def test_replicas_with_the_same_monotonous_lines_are_no_copies(tmp_path):
    assert read_access_log(*write_files(tmp_path, dict.fromkeys("ab", create_steady_log(3)))).peak.rate == 6


@pytest.mark.parametrize("content", ["", "\n", "[Fri Dec 25 00:00:00 2026] [core:notice] AH00094\nStack trace:\n"])
def test_file_without_requests_adds_nothing(tmp_path, content):
    assert read_access_log(*write_files(tmp_path, {"a": create_steady_log(1), "b": content})).peak.rate == 1


@pytest.mark.parametrize(
    "content",
    [
        '{"level":"info","msg":"","method":"GET"}',
        "time;page\n",
        "0|GET /|200\n",
        b"PK\3\4",
        create_line().encode("utf-16"),
        gzip.compress(b"a" * 99, mtime=0)[:-9],
    ],
)
def test_file_that_cannot_be_read_does_not_drop_out(tmp_path, content):
    with pytest.raises(LogUnreadable, match=r"other\.log"):
        read_access_log(*write_files(tmp_path, {"a": create_steady_log(1), "other.log": content}))
