"""An import publishes no file that the old site protected. Apache judges the rules that it keeps."""

import base64
import io
import json
import re
import shutil
import subprocess
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.errors import ActionFailed
from provisioning.backup.content import ContentWalk, write_archive
from provisioning.backup.existing import read_site_folder
from provisioning.protection import htaccess
from tests.dumps.test_import_counts import ENVIRONMENT, old, restore, write_files  # noqa: F401 - `old` is a fixture
from tests.support import apache
from tests.support.dumps import create_dump, write_site

FOLDER = "wp-content/uploads/members"
PRIVATE, PUBLIC = f"{FOLDER}/contract.pdf", "wp-content/uploads/logo.png"
ROOT, INNER = ".htaccess", f"{FOLDER}/.htaccess"
WORDPRESS = htaccess.WORDPRESS_BLOCK
ON, GUARD = "RewriteEngine On\n", f"RewriteRule ^{FOLDER}/ - [F]\n"
DENY_22, DENY_24 = "Order deny,allow\nDeny from all\n", "Require all denied\n"
HARMLESS = r"""# BEGIN page cache
<IfModule LiteSpeed>
RewriteEngine on
CacheLookup on
RewriteRule .* - [E=Cache-Control:no-autoflush]
RewriteCond %{HTTP_USER_AGENT} Mobile [NC]
RewriteRule .* - [E=Cache-Control:vary=mobile]
</IfModule>
<IfModule mod_rewrite.c>
RewriteEngine On
RewriteCond %{REQUEST_METHOD} !POST
RewriteCond %{HTTP:Cookie} !wordpress_logged_in
RewriteCond %{DOCUMENT_ROOT}/wp-content/cache/pages/%{SERVER_NAME}/$1/index.html -f
RewriteRule ^(.*) "/wp-content/cache/pages/%{SERVER_NAME}/$1/index.html" [L]
RewriteCond %{HTTP_ACCEPT} image/webp
RewriteCond %{REQUEST_FILENAME}.webp -f
RewriteRule (.+)\.(jpe?g|png)$ $1.$2.webp [T=image/webp,L]
RewriteCond %{HTTPS} off [OR]
RewriteCond %{HTTP_HOST} !^www\. [NC]
RewriteCond %{REQUEST_URI} !^/\.well-known/
RewriteRule ^(.*)$ https://www.old.example/$1 [R=301,L]
RewriteCond %{SERVER_PORT} 80
RewriteRule ^/?(.*)$ "https\:\/\/old\.example\/$1" [R=301,L]
</IfModule>
<IfModule mod_deflate.c>
AddOutputFilterByType DEFLATE text/html \
    text/css
AddOutputFilter DEFLATE js css
</IfModule>
<ifModule mod_gzip.c>
mod_gzip_on Yes
</ifModule>
ExpiresActive On
ExpiresByType image/png "access plus 1 year"
<FilesMatch "\.(css|png)$">
Header set Cache-Control "public"
</FilesMatch>
<If "%{HTTPS} == 'on'">
Header set Strict-Transport-Security max-age=1
</If>
FileETag None
Options -Indexes
ErrorDocument 404 /index.php
AddHandler application/x-httpd-ea-php81 .php .php8 .phtml
<FilesMatch \.php$>
SetHandler "proxy:unix:/run/php.sock|fcgi://localhost"
</FilesMatch>
<IfModule mod_php7.c>
php_value memory_limit 256M
</IfModule>
"""
KEPT = {
    "gate in WordPress": {ROOT: f"{ON}RewriteRule ^{FOLDER}/ /index.php?members_file=1 [L]\n"},
    "inside WordPress's block": {ROOT: WORDPRESS.replace("RewriteBase /\n", GUARD)},
    "after WordPress's block": {ROOT: WORDPRESS + GUARD},
    "among harmless blocks": {ROOT: HARMLESS + GUARD + WORDPRESS},
    "Windows's text": {ROOT: "\ufeff" + (ON + GUARD).replace("\n", "\r\n")},
    "continued line": {ROOT: f"{ON}RewriteRule \\\n ^{FOLDER}/ - [forbidden]"},
    "jump": {ROOT: f"{ON}RewriteRule !^{FOLDER}/ - [S=1]\nRewriteRule . - [F]\n"},
    "condition": {ROOT: f"{ON}RewriteCond %{{REQUEST_URI}} /members/\nRewriteRule .* - [R=404]\n"},
    "by name": {ROOT: f'<FilesMatch "\\.pdf$">\n{DENY_22}</FilesMatch>'},
    "order alone": {ROOT: "<Files *.pdf>\nOrder Allow,Deny\n</Files>"},
    "redirect": {ROOT: f"Redirect 302 /{FOLDER} https://old.example/login"},
    "not found": {ROOT: r"RedirectMatch 404 \.pdf$"},
    "for LiteSpeed": {ROOT: f"<IfModule LiteSpeed>\n{ON}CacheLookup on\n{GUARD}</IfModule>"},
    "folder": {INNER: DENY_24},
    "folder, Apache 2.2": {INNER: "deny from all"},
    "folder, only Apache 2.2": {INNER: f"<IfModule !mod_authz_core.c>\n{DENY_22}</IfModule>"},
    "folder, by version": {INNER: f"<IfVersion < 2.4>\n{DENY_22}</IfVersion>"},
    "folder, mod_access": {INNER: f"<IfModule mod_access.c>\n{DENY_22}</IfModule>"},
    "folder above one that Apache 2.2 opened": {
        "wp-content/uploads/.htaccess": f"<Files *.pdf>\n{DENY_22}</Files>",
        INNER: "<IfModule !mod_authz_core.c>\n<Files *.pdf>\nOrder allow,deny\nAllow from all\n</Files>\n</IfModule>\n"
        "<IfModule mod_authz_core.c>\nRequire all granted\n</IfModule>",
    },
    "folder, old Mac's text": {INNER: "# members\rDeny from all\r"},
    "folder, also for IIS": {INNER: DENY_24, f"{FOLDER}/web.config": "<configuration><deny/></configuration>"},
    "folder with a missing module": {
        "wp-content/uploads/.htaccess": f"Header set A b\n<Files *.pdf>\n{DENY_24}</Files>"
    },
}
PASSWORD = "AuthType Basic\nAuthUserFile /home/old/.htpasswd\nRequire valid-user\n"
IIS = "<configuration><system.webServer>{}</system.webServer></configuration>"
REFUSED = {
    "line 2: AuthUserFile /home/old/.htpasswd: it needs the old server's passwords": {INNER: PASSWORD},
    "line 3: Require valid-user": {ROOT: PASSWORD},
    "line 3: Allow from 192.0.2.7: it depends on the visitor": {INNER: f"{DENY_22}Allow from 192.0.2.7"},
    "line 2: RewriteRule ^wp-content": {ROOT: f"RewriteCond %{{HTTP_COOKIE}} !logged_in\n{GUARD}"},
    "line 2: RewriteRule ^ - [L]": {ROOT: f"RewriteCond %{{REMOTE_ADDR}} ^10\nRewriteRule ^ - [L]\n{GUARD}"},
    "https://old.example/$1 [R]: it depends on the visitor": {
        ROOT: "RewriteCond %{HTTP_COOKIE} !member\nRewriteRule ^(.*)$ https://old.example/$1 [R]"
    },
    "the old site's address": {ROOT: f"RewriteCond %{{HTTP_HOST}} ^old\n{GUARD}"},
    "a path of the old server": {ROOT: "RewriteCond %{REQUEST_FILENAME} ^/home/old/\nRewriteRule pdf - [F]"},
    "a script that is not copied": {ROOT: f"RewriteRule ^{FOLDER}/(.*) dl-file.php?file=$1 [L]"},
    "line 1: Deny from all: it would apply to the whole new site": {ROOT: "Deny from all"},
    "line 1: SecRule REQUEST_URI members deny: haproof does not know": {ROOT: "SecRule REQUEST_URI members deny"},
    "line 1: Deny": {INNER: "Deny\xa0from all"},
    'line 1: <If "-R': {ROOT: f"<If \"-R '10.0.0.0/8'\">\n<Files a>\n{DENY_24}</Files>\n</If>"},
    "whose code visitors could download": {ROOT: "AddType application/x-httpd-php .html"},
    "RewriteRule (.*) https://login.example/$1": {
        INNER: "RewriteCond %{HTTP_HOST} old\nRewriteRule (.*) https://login.example/$1"
    },
    "contract.pdf was a CGI script": {INNER: "AddHandler cgi-script .php .pdf\nOptions -ExecCGI"},
    "a jump, that would change": {ROOT: f"RewriteRule a - [S=1]\nRewriteRule .* - [E=A:b]\n{GUARD}"},
    "line 1: <Files a>: its other tag is missing": {INNER: "<Files a>"},
    "not a text in UTF-8": {ROOT: GUARD.encode("utf-16-le").decode()},
    "web.config, <hiddenSegments>": {"web.config": IIS.format("<security><hiddenSegments/></security>")},
    "members/Web.config, <authorization>": {f"{FOLDER}/Web.config": IIS.format("<authorization/>")},
    "cannot be read as XML": {"web.config": "<configuration>"},
    "nginx.conf, line 2: deny all;": {"nginx.conf": f"location /{FOLDER} {{\n deny all;\n}}"},
    "config/site.conf, line 1: location": {"config/site.conf": f"location /{FOLDER} {{ internal; }}"},
    "site.nginx, line 1: rewrite": {"site.nginx": f"rewrite ^/{FOLDER}/ /index.php last;"},
    "updraft/b-uploads.zip looks like a backup": {"wp-content/updraft/b-uploads.zip": ""},
    "backups-dup-lite/a.daf looks like": {"wp-content/backups-dup-lite/a.daf": ""},
    "uploads/site-backup.tar.gz looks like": {"wp-content/uploads/site-backup.tar.gz": ""},
    "wp-config.php.txt looks like": {"wp-content/uploads/wp-config.php.txt": ""},
}


def create_site(folder, files, dump=None):
    write_files(folder, {PRIVATE: "for members", PUBLIC: "logo", **files})
    return write_site(folder, dump or create_dump())


def unpack(folder):
    """The files that an import sends, by name."""
    site = read_site_folder(ENVIRONMENT, folder)
    write_archive(ContentWalk(folder, site.dump), output := io.BytesIO())
    with tarfile.open(fileobj=io.BytesIO(output.getvalue())) as archive:
        return {one.name: archive.extractfile(one).read().decode() for one in archive if one.isfile()}


@pytest.fixture(scope="module")
def visit():
    """Returns a function that lets Apache serve some files, and returns the private and the public response."""
    with TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        (root := Path(name) / "html").mkdir()
        with apache.serve(root) as get:

            def request(files):
                shutil.rmtree(root)
                write_files(root, {ROOT: WORDPRESS, "index.php": "WordPress", **files})
                assert get("/a-page/") == (200, b"WordPress")
                return get(f"/{PRIVATE}"), get(f"/{PUBLIC}")

            yield request


@pytest.mark.parametrize("name", KEPT)
def test_protection_is_kept(tmp_path, visit, name):
    (status, body), public = visit(unpack(create_site(tmp_path, KEPT[name])))
    assert (status, body) == (200, b"WordPress") or status in (302, 403, 404)
    assert public == (200, b"logo")


@pytest.mark.parametrize("name", [ROOT, INNER])
def test_harmless_blocks_are_accepted_and_break_nothing(tmp_path, visit, name):
    rules = HARMLESS + WORDPRESS if name == ROOT else re.sub(r"https\S*example", "https://%{HTTP_HOST}", HARMLESS)
    assert visit(unpack(create_site(tmp_path, {name: rules}))) == ((200, b"for members"), (200, b"logo"))


def test_rule_of_the_root_arrives_with_the_files_and_outside_of_wordpress_s_block(old):  # noqa: F811
    write_files(old, {**KEPT["inside WordPress's block"], INNER: "Header set A b"})
    site = read_site_folder(ENVIRONMENT, old)
    assert site.remarks[0].startswith("keep the access rules and redirects of .htaccess")
    assert site.remarks[1] == f"adapt {INNER} to the replicas' Apache: comment out line 1"
    restore(site)
    assert GUARD in (old.with_name("new") / ROOT).read_text().partition("# BEGIN WordPress")[0]


def test_files_that_work_are_not_changed(tmp_path):
    both = f"<IfModule !mod_authz_core.c>\r\n{DENY_22}</IfModule>\n<IfModule mod_authz_core.c>\n{DENY_24}</IfModule>"
    wordpress = '<rewrite><rules><rule><conditions><add matchType="IsFile" negate="true"/></conditions><action/></rule>'
    beside = {ROOT: HARMLESS + WORDPRESS, "web.config": IIS.format(f"{wordpress}</rules></rewrite>")}
    beside["nginx.conf"] = "# deny all;\ngzip on;\nlocation / { try_files $uri /index.php; }"
    taken = {INNER: both, f"{FOLDER}/backup.zip": "", "wp-content/plugins/a/nginx.conf": "deny all;"}
    taken |= {"wp-content/uploads/press-kit.zip": "", "wp-content/backups/a.sql.gz": ""}
    taken |= {"wp-content/uploads/tool/backup.zip": "", "wp-content/uploads/tool/.htaccess": "Require all granted"}
    assert unpack(create_site(tmp_path, beside | taken)) == {PRIVATE: "for members", PUBLIC: "logo", **taken}


@pytest.mark.parametrize("cause", REFUSED)
def test_protection_that_cannot_be_kept_is_refused_by_name(tmp_path, cause):
    with pytest.raises(ActionFailed, match=f"(?s)could become public:.*{re.escape(cause)}.*Require all denied"):
        read_site_folder(ENVIRONMENT, create_site(tmp_path, REFUSED[cause]))


def test_rule_for_a_site_below_a_path_is_refused(tmp_path):
    dump = re.sub(r"'home','[^']*'", "'home','https://old.example/blog'", create_dump())
    with pytest.raises(ActionFailed, match="the new site is not below /blog"):
        unpack(create_site(tmp_path, {ROOT: f"Redirect 403 /blog/{FOLDER}"}, dump))


@pytest.mark.parametrize("name", [ROOT, INNER])
def test_rules_behind_a_broken_link_are_refused(tmp_path, name):
    (create_site(tmp_path, {}) / name).symlink_to("missing")
    with pytest.raises(ActionFailed, match="is a link to missing, which is missing"):
        unpack(tmp_path)


def test_link_that_apache_did_not_follow_is_refused(tmp_path):
    create_site(tmp_path, {ROOT: "Options -FollowSymLinks", "private/a": ""})
    (tmp_path / FOLDER / "a").symlink_to(tmp_path / "private/a")
    with pytest.raises(ActionFailed, match="kept Apache from following"):
        unpack(tmp_path)


@pytest.mark.parametrize(
    ("usual", "name", "mode"), [(0o755, PRIVATE, 0o640), (0o755, FOLDER, 0o700), (0o750, PRIVATE, 0o600)]
)
def test_file_that_the_old_server_could_not_read_needs_a_closed_folder(tmp_path, usual, name, mode):
    for path in create_site(tmp_path, {}).rglob("*"):
        path.chmod(usual)
    assert PRIVATE in unpack(tmp_path)
    (tmp_path / name).chmod(mode)
    with pytest.raises(ActionFailed, match=f"{name} has the mode {mode:o}"):
        unpack(tmp_path)
    write_files(tmp_path, {INNER: DENY_24})
    assert INNER in unpack(tmp_path)


def test_rule_that_appears_after_the_plan_stops_the_copy(old):  # noqa: F811
    site = read_site_folder(ENVIRONMENT, old)
    write_files(old, {ROOT: PASSWORD})
    with pytest.raises(ActionFailed):
        restore(site)


def test_all_in_one_export_needs_its_package_and_gets_theme_plugins_and_rules_from_it(tmp_path):
    """Without its plugins, a site would show what they kept for members."""
    dump = create_dump(
        "backup plugin", "SERVMASK_PREFIX_", "INSERT INTO SERVMASK_PREFIX_options VALUES (3,'template','');"
    )
    create_site(tmp_path, {"wp-content/themes/plum/style.css": "", "wp-content/plugins/clüb/a.php": ""}, dump)
    with pytest.raises(ActionFailed, match=r"does not name the active theme and plugins.* package\.json"):
        unpack(tmp_path)
    package = {"Template": "plum", "Stylesheet": "plum", "Plugins": ["clüb/a.php"]}
    package["Server"] = {ROOT: base64.b64encode((ON + GUARD).encode()).decode(), "web.config": ""}
    write_files(tmp_path, {"package.json": json.dumps(package)})
    site = read_site_folder(ENVIRONMENT, tmp_path)
    assert not [remark for remark in site.remarks if remark.startswith(("start without", "leave out"))]
    assert site.inventory.rows["wp_options"] == (5, 5)
    assert GUARD in unpack(tmp_path)[ROOT]
    *_, template, _, plugins = subprocess.check_output(site.create_dump_command(), text=True).splitlines()
    assert (
        template == f"UPDATE wp_options SET option_value = _utf8mb4 x'{b'plum'.hex()}' WHERE option_name = 'template';"
    )
    assert 'a:1:{i:0;s:11:"clüb/a.php";}'.encode().hex() in plugins


WORDS = [*(HARMLESS + PASSWORD + DENY_22 + GUARD).split(), *"\n" * 20, "<", ">", '""', "[S=x]", "(", "Redirect"]


@given(st.lists(st.sampled_from(WORDS), max_size=12).map(" ".join), st.booleans())
def test_any_text_is_translated_or_has_problems(text, is_root):
    file = htaccess.translate(text.encode(), is_root=is_root)
    assert file.problems or len(file.content) >= len(text)
