"""Finds files that no rule in the folder protects, and that the old server probably did not serve either."""

import os
import re
import stat
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath

CODE_FOLDER = re.compile(r"wp-content/(?:plugins|mu-plugins|themes)/")
_PACKED = r"\.(?:zip|tar|t?gz|t?bz2|xz|zst|7z|rar|daf|jpa|wpstg|bak|bkp)(?:[._-]?(?:\d+|crypt|part\w*|tmp))*"
# In the folder of a backup plugin; with such a name; directly in wp-content; a copy of the passwords or the database.
BACKUP = re.compile(
    rf"""(?ix)wp-content/(?:
        .*(?:back_?w?p?-?up|updraft|duplicator|snapshot|ai1wm|wpvivid|xcloner|akeeba|wp-?staging|wpclone|migrat|dump).*{_PACKED}
        |(?:.*/)?[^/]*(?:database|mysql|wp-content|public_html|(?<![a-z])db(?![a-z]))[^/]*{_PACKED}
        |[^/]*{_PACKED}
        |(?:.*/)?wp-config[^/]*(?<!\.php)
        |.*(?<!thumbs)\.(?:db|sqlite)(?:-wal|-journal)?
    )"""
)


def is_backup(name: str) -> bool:
    """Whether a path looks like a copy of the site or of its database."""
    return not CODE_FOLDER.match(name) and bool(BACKUP.fullmatch(name))


def list_unreadable(entries: Mapping[str, os.stat_result]) -> Iterator[tuple[str, str]]:
    """Each file that the old web server could not read, with the file or folder whose mode kept it out.

    That server's user is unknown. It had the access that most files of themes and plugins give, or else the widest
    access that any file gives.
    """
    files = {name: status for name, status in entries.items() if stat.S_ISREG(status.st_mode) and "/." not in name}
    readers = Counter(_name_readers(status) for name, status in files.items() if CODE_FOLDER.match(name))
    shift, id_ = readers.most_common(1)[0][0] if readers else min(map(_name_readers, files.values()), default=(0, 0))

    def permits(status: os.stat_result, bit: int) -> bool:
        is_its_own = shift and id_ == (status.st_gid if shift == 3 else status.st_uid)
        return bool(status.st_mode & (bit | (bit << shift if is_its_own else 0) | (bit << 3 if shift == 6 else 0)))

    # The mode of wp-content itself is that of the copy: the old server has served the site.
    shut = {
        name
        for name, status in entries.items()
        if "/" in name and not permits(status, stat.S_IXOTH if stat.S_ISDIR(status.st_mode) else stat.S_IROTH)
    }
    for name in files if shut else ():
        if cause := next((str(one) for one in (*PurePosixPath(name).parents[::-1], name) if str(one) in shut), None):
            yield name, cause


def _name_readers(status: os.stat_result) -> tuple[int, int]:
    """The widest class of users that may read a file: the position of its bits in the mode, and its id."""
    if status.st_mode & stat.S_IROTH:
        return 0, 0
    return (3, status.st_gid) if status.st_mode & stat.S_IRGRP else (6, status.st_uid)
