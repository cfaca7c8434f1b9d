"""Prints the time and the memory that the conversion of a dump takes: `python -m tests.benchmarks.dumps [MB ...]`.

The dump has posts of 2 KB and ten short rows for each. One INSERT has all rows of a table.
"""

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.dumps import create_dump

POST = r"<p class=\"text\">It\'s the season: plums are ripe in Orléans.</p>\n" * 29


def write_dump(path: Path, megabytes: int) -> None:
    posts = megabytes * 10**6 // (len(POST) + 10 * 50)
    start, end = create_dump(more="ROWS").split("ROWS")
    with path.open("w") as file:
        file.write(f"{start}INSERT INTO `wp_posts` VALUES (2,'')")
        file.writelines(f",({number + 3},'{POST}')" for number in range(posts))
        file.write(";\nINSERT INTO `wp_usermeta` VALUES (3,1,'','')")
        file.writelines(f",({number + 4},{number},'billing_city','Saint-Malo')" for number in range(10 * posts))
        file.write(f";{end}")


def main() -> None:
    sys.stdout.write("| dump | processor time | peak memory |\n|---|---|---|\n")
    for megabytes in map(int, sys.argv[1:] or ("30", "300")):
        with TemporaryDirectory() as folder:
            write_dump(dump := Path(folder, "site.sql"), megabytes)
            command = [sys.executable, "-m", "provisioning.dumps", str(dump), "editor"]
            _, status, usage = os.wait4(subprocess.Popen(command, stdout=subprocess.DEVNULL).pid, 0)
            assert status == 0
            seconds = usage.ru_utime + usage.ru_stime
            sys.stdout.write(f"| {megabytes} MB | {seconds:.0f} s | {usage.ru_maxrss // 1024} MiB |\n")


if __name__ == "__main__":
    main()
