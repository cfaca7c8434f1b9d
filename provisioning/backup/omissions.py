"""Names what an old site had and its import lacks: files beside `wp-content`, its theme, and its plugins."""

import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from provisioning.backup import package
from provisioning.backup.content import CONTENT
from provisioning.dumps.unpack import is_from_finder
from provisioning.protection import htaccess

CORE_FILE = re.compile(
    r"wp-(?:admin|includes)|license\.txt|readme\.html|(?:index|xmlrpc|wp-(?:activate|blog-header|comments-post"
    r"|config-sample|cron|links-opml|load|login|mail|settings|signup|trackback))\.php"
)
REASONS = {
    "wp-config.php": "haproof writes its own, without the old constants and keys",
}
PLUGIN = re.compile(r's:\d+:"([^"]+\.php)";')  # in PHP's serialised list
ALL_IN_ONE = "All-in-One WP Migration keeps that in package.json"


def list_files_beside(folder: Path, dump: Path) -> Iterator[str]:
    """A remark for each entry of `folder` that the import does not use; raises OSError."""
    used = {CONTENT, htaccess.NAME, dump.name, *([package.NAME] if package.read_package(dump) else ())}
    names = sorted({name for name in os.listdir(folder) if not is_from_finder(name)} - used)
    if any(map(CORE_FILE.fullmatch, names)):
        yield "leave out WordPress's own files, such as wp-admin: wordpress.image has them"
    for name in (name for name in names if not CORE_FILE.fullmatch(name)):
        yield f"leave out {name}: {REASONS.get(name, f'only {CONTENT} is copied')}"


def lacks_activations(folder: Path, options: Mapping[str, str]) -> bool:
    """Whether the site has themes or plugins, while its `options` name none as active."""
    has_themes, has_plugins = (any((folder / CONTENT).glob(f"{name}/*/*")) for name in ("themes", "plugins"))
    is_without_plugins = not PLUGIN.search(options.get("active_plugins", ""))
    return (has_themes and not options.get("stylesheet")) or (has_plugins and is_without_plugins)


def list_missing_parts(folder: Path, options: Mapping[str, str], *, is_all_in_one: bool) -> Iterator[str]:
    """A remark for each theme, plugin and folder that the site's `options` need and the import lacks."""
    content, cause = folder / CONTENT, f" ({ALL_IN_ONE})" if is_all_in_one else ""
    themes = dict.fromkeys(options.get(name, "") for name in ("stylesheet", "template"))
    if "" in themes:
        yield f"start without a theme: the dump names none{cause}; pages are empty until you activate one in wp-admin"
    for theme in (theme for theme in themes if theme and not os.path.isdir(content / "themes" / theme)):
        yield f"start without the active theme {theme}, unless wordpress.image has it: {CONTENT}/themes lacks it"
    plugins = PLUGIN.findall(options.get("active_plugins", ""))
    if not options.get("active_plugins") or (is_all_in_one and not plugins):
        yield f"start without active plugins: the dump names none{cause}; activate them in wp-admin"
    for plugin in (plugin for plugin in plugins if not os.path.isfile(content / "plugins" / plugin)):
        yield f"start without the active plugin {plugin}: {CONTENT}/plugins lacks it"
    if (uploads := options.get("upload_path", "")) and not uploads.startswith(f"{CONTENT}/"):
        yield f"leave out the uploads in {uploads}: copy them to {CONTENT}/uploads, and clear the option upload_path"
