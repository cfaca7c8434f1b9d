"""A plugin or theme in several versions. Each page loads it in two stages, and fails if their versions differ."""

import io
import zipfile

HEADER = "X-Versions"  # of responses: what the two stages have found
# `?pause=SECONDS` waits between the stages, after it has created the file `paused`.
FIRST_STAGE = """<?php
/* Plugin Name: {name}
   Version: {version} */
spl_autoload_register(fn($class) => $class === 'Late_{name}' && require __DIR__ . '/late.php');
add_action('template_redirect', function () {{
    if (isset($_GET['pause'])) {{
        touch(WP_CONTENT_DIR . '/paused');
        sleep($_GET['pause']);
    }}
    $only_in_first = file_exists(__DIR__ . '/first.php') ? require __DIR__ . '/first.php' : '';
    header('{header}: {version} ' . Late_{name}::VERSION . $only_in_first);
    Late_{name}::version_{version}();
}});
"""
# A later version is longer, so a size that a client has cached cuts it off.
LATE_STAGE = (
    "<?php {padding} class Late_{name} {{ const VERSION = {version}; static function version_{version}() {{}} }}"
)
# Makes WordPress offer `wp-content/NAME.zip` as an update, with or without access to the internet.
OFFER = """
foreach (['plugins' => ['{name}/{name}.php', 'object'], 'themes' => ['{name}', 'array']] as $kind => [$key, $type]) {{
    $offer = ['slug' => '{name}', 'theme' => '{name}', 'plugin' => $key, 'new_version' => '9', 'url' => ''];
    $offer['package'] = WP_CONTENT_DIR . '/{name}.zip';
    settype($offer, $type);
    $updates = (object) ['last_checked' => time(), 'response' => [$key => $offer], 'translations' => []];
    add_filter("pre_site_transient_update_$kind", fn() => $updates);
}}
"""


def describe_version(version: int) -> str:
    """The value of HEADER on a page that has run only that version."""
    return "1 1 first" if version == 1 else f"{version} {version}"


def create_files(name: str, version: int, *, is_theme: bool = False, is_broken: bool = False) -> dict[str, str]:
    values = {"name": name, "version": version, "header": HEADER, "padding": " " * 100 * version}
    first = FIRST_STAGE.format(**values) + ("no_such_function();" if is_broken else "")
    files = {"late.php": LATE_STAGE.format(**values)} | (
        {"first.php": "<?php return ' first';"} if version == 1 else {}
    )
    if is_theme:
        files |= {"functions.php": first, "index.php": "theme", "style.css": f"/* Theme Name: {name} */"}
    else:
        files[f"{name}.php"] = first
    return {f"{name}/{path}": text for path, text in files.items()}


def pack(files: dict[str, str]) -> bytes:
    with zipfile.ZipFile(packed := io.BytesIO(), "w") as archive:
        for path, text in files.items():
            archive.writestr(path, text)
    return packed.getvalue()
