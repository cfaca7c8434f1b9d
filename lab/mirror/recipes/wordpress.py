"""The image `wordpress`: Debian's WordPress with the interface of the official image.

It has the same variables, paths and settings, and none that are better: those belong in `provisioning/php/`, where
real targets get them too.
"""

import json
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from common.scripts import read_script
from lab.mirror import apt, versions
from lab.mirror.command import run
from lab.mirror.recipes.bootstrap import bootstrap, keep_licences
from lab.mirror.store import Progress, Recipe

SOURCES = Path(__file__).parent / "modules" / "wordpress"
PACKAGES = (
    "apache2",
    "ca-certificates",
    "libapache2-mod-php",
    "php-curl",
    "php-gd",
    "php-mbstring",
    "php-mysql",
    "php-xml",
    "php-zip",
    "wordpress",
    # Without a theme there is no front page. This is the fastest packaged one: themes made of blocks read some fifty
    # files for each page, and measurements would mostly show that.
    "wordpress-theme-twentytwentyone",
)
DPKG_OPTIONS = (
    "force-unsafe-io",
    "path-exclude=/usr/share/man/*",
    "path-exclude=/usr/share/locale/*",
    "path-exclude=/usr/share/info/*",
    "path-exclude=/usr/share/doc/*",
    "path-include=/usr/share/doc/*/copyright",
)
# The paths and modes of our own files.
FILES = {
    "docker-entrypoint.sh": ("usr/local/bin/docker-entrypoint.sh", 0o755),
    "apache2-foreground": ("usr/local/bin/apache2-foreground", 0o755),
    "wp-config-docker.php": ("usr/src/wordpress/wp-config-docker.php", 0o644),
    "apache.conf": ("etc/apache2/conf-enabled/wordpress.conf", 0o644),
    "htaccess": ("usr/src/wordpress/.htaccess", 0o644),
    "php.ini": ("etc/php/8.2/mods-available/wordpress.ini", 0o644),
}
# Dependencies of WordPress's package that the image does not need: database clients and Perl.
UNUSED = (
    "default-mysql-client",
    "libmariadb3",
    "libperl5.36",
    "mariadb-client",
    "mariadb-client-core",
    "perl",
    "perl-modules-5.36",
)
WASTE = (
    "usr/share/bash-completion",
    "usr/share/lintian",
    "usr/share/wordpress",
    "var/cache",
    "var/lib/apt",
    "var/log",
)
# Debian's package links to files of other packages; the links are replaced by these files, as in the official image.
# Debian's own configuration is left out. The web server writes its logs to /dev/stdout and /dev/stderr.
SETUP = read_script(__file__, "wordpress.sh", " ".join(UNUSED), " ".join(f"/{path}" for path in WASTE))


@dataclass(frozen=True)
class WordPress:
    """The image's files in `root/`."""

    name: str = "wordpress"
    needs: Sequence[Recipe] = field(default=())

    def inputs(self) -> bytes:
        """The packages and our own files. To get newer packages from the archive, remove the cache entry."""
        suites = [source.suite for source in apt.sources(versions.DEBIAN)]
        own = {name: ((SOURCES / name).read_text(), place) for name, place in FILES.items()}
        return json.dumps([PACKAGES, DPKG_OPTIONS, own, UNUSED, WASTE, SETUP, suites]).encode()

    def build(self, into: Path, made: Mapping[str, Path], progress: Progress) -> None:
        """Install Debian from this computer's apt sources, remove unused packages, and add our files."""
        root = into / "root"
        bootstrap(root, PACKAGES, variant="minbase", dpkg_options=DPKG_OPTIONS)
        progress("bootstrapped WordPress")
        keep_licences(root, into / "licences")
        run(["chroot", root, "sh", "-c", SETUP])
        for name, (path, mode) in FILES.items():
            shutil.copyfile(SOURCES / name, root / path)
            (root / path).chmod(mode)
