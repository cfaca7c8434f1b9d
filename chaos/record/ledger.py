"""Finds and deletes what a drill has written: rows, posts, uploaded files and orders with the drill's prefix."""

import re
import shlex
from concurrent.futures import ThreadPoolExecutor

from chaos.record.history import StoredItem
from chaos.record.shop import Shop
from environments.model import Environment
from environments.roles import Role
from provisioning.actions.sql_node import quote_sql
from provisioning.nas.jobs import on_files
from provisioning.session import Session

PREFIX = "haproof-drill-"
TABLE_PREFIX = "haproof_drill_"
# What follows the prefix, as regular expressions of both MySQL and find: the run, then a random name, with a number
# if WordPress found that name taken. An owner's post or file whose name only starts with the prefix does not match.
RUN, RANDOM_NAME = "([0-9a-f]+|load|scenario)-", "[0-9a-f]{8,16}(-[0-9]+)?"
# Of an upload, its thumbnails, and the copies that plugins make in other formats.
FILE_ENDINGS = "(-[0-9]+x[0-9]+)?([.]png)?[.](png|webp|avif)"


class DrillData:
    """A drill's own table, posts and uploads on the site; all their names contain `token`."""

    def __init__(self, session: Session, token: str) -> None:
        self.table = f"{TABLE_PREFIX}{token}"
        self.prefix = f"{PREFIX}{token}-"
        self._session, self._database = session, session.database
        self.shop = Shop(session, self.prefix)

    def create_table(self) -> None:
        """Create an empty table with the server's default engine, as a plugin would; raises ActionFailed.

        Its key is not unique, so that a duplicated row is found.
        """
        self._database.query(
            f"CREATE TABLE `{self._database.site.database}`.{self.table} "
            "(name CHAR(16) NOT NULL, KEY (name), digest CHAR(64) NOT NULL, payload TEXT NOT NULL)"
        )

    def read(self) -> list[StoredItem]:
        """All rows, posts and files of the drill, with digests of their current content; raises ActionFailed."""
        schema = f"`{self._database.site.database}`"
        with ThreadPoolExecutor(1) as pool:
            uploads = pool.submit(list_uploads, self._session, self.prefix)
            rows = self._database.query(
                f"SELECT 'row', name, SHA2(payload, 256) FROM {schema}.{self.table}; "
                f"SELECT 'post', SUBSTRING(post_title, {len(self.prefix) + 1}), SHA2(post_content, 256) "
                f"FROM {schema}.wp_posts "
                f"WHERE post_title LIKE {quote_sql(self.prefix + '%')} "
                "AND post_type = 'post' AND post_status IN ('private', 'publish')"
            )
        return [
            *(
                StoredItem.model_validate({"item_type": item_type, "name": name, "digest": digest})
                for item_type, name, digest in rows
            ),
            *uploads.result(),
            *(self.shop.read() if self._session.environment.wordpress.test_shop else ()),
        ]

    def delete(self) -> None:
        """Delete all of it; raises ActionFailed."""
        if self._session.environment.wordpress.test_shop:
            self.shop.delete()
        drop = f"DROP TABLE IF EXISTS `{self._database.site.database}`.{self.table}"
        _delete_marked(self._session, self.prefix, RANDOM_NAME, drop)


def list_uploads(session: Session, prefix: str) -> list[StoredItem]:
    """Uploads with this prefix on the file server; raises ActionFailed.

    WordPress adds a number to a name that is taken: `NAME-1.png` is a copy of NAME.
    """
    environment = session.environment
    find = _find(environment, f"{prefix}*.png", "-exec sha256sum {} +")
    output = session.shell.check(environment.with_role(Role.NFS)[0], find)
    uploads = re.findall(rf"^([0-9a-f]{{64}})  .*/{re.escape(prefix)}([0-9a-f]+)(?:-\d+)?\.png$", output, re.MULTILINE)
    return [StoredItem(item_type="upload", name=name, digest=digest) for digest, name in uploads]


def delete_leftovers(session: Session) -> None:
    """Delete the data of drills that were killed; raises ActionFailed."""
    if session.environment.wordpress.test_shop:
        Shop(session, PREFIX, RUN).delete()
    database = session.database
    schema = database.site.database
    tables = (
        "SELECT table_name FROM information_schema.tables "
        f"WHERE table_schema = {quote_sql(schema)} AND table_name LIKE {quote_sql(TABLE_PREFIX + '%')}"
    )
    if leftover_tables := _delete_marked(session, PREFIX, RUN + RANDOM_NAME, tables):
        database.query("".join(f"DROP TABLE IF EXISTS `{schema}`.{table}; " for (table,) in leftover_tables))


def _delete_marked(session: Session, prefix: str, rest: str, then: str) -> list[tuple[str, ...]]:
    """Delete posts and files whose names are `prefix` and a match of `rest`, and what WordPress stores with them.

    Returns the rows of the SQL statement `then`, which runs in the same login.
    """
    environment, database = session.environment, session.database
    schema = f"`{database.site.database}`"
    # Revisions and attachments are posts, too, and have the same titles.
    from_posts = (
        f"FROM {schema}.wp_posts WHERE post_title LIKE {quote_sql(prefix + '%')} "
        f"AND post_title REGEXP {quote_sql(f'^{prefix}{rest}$')}"
    )
    from_comments = f"FROM {schema}.wp_comments WHERE comment_post_ID IN (SELECT ID {from_posts})"
    delete_files = f"-type f -regextype posix-extended -regex {shlex.quote(f'.*/{prefix}{rest}{FILE_ENDINGS}')} -delete"
    delete_posts = (
        # One transaction: a category counts its published posts (wp-includes/taxonomy.php, _update_post_term_count).
        "START TRANSACTION; "
        f"UPDATE {schema}.wp_term_taxonomy t JOIN (SELECT term_taxonomy_id, COUNT(*) AS gone "
        f"FROM {schema}.wp_term_relationships WHERE object_id IN (SELECT ID {from_posts} AND post_status = 'publish') "
        "GROUP BY term_taxonomy_id) r USING (term_taxonomy_id) SET t.count = t.count - r.gone; "
        f"DELETE FROM {schema}.wp_term_relationships WHERE object_id IN (SELECT ID {from_posts}); "
        f"DELETE FROM {schema}.wp_postmeta WHERE post_id IN (SELECT ID {from_posts}); "
        f"DELETE FROM {schema}.wp_commentmeta WHERE comment_id IN (SELECT comment_ID {from_comments}); "
        f"DELETE {from_comments}; "
        f"DELETE {from_posts}; COMMIT; "
    )
    server = environment.with_role(Role.NFS)[0]
    with ThreadPoolExecutor(1) as pool:
        uploads = pool.submit(session.shell.check, server, _find(environment, f"{prefix}*", delete_files))
        result = database.query(delete_posts + then)
    uploads.result()
    return result


def _find(environment: Environment, names: str, then: str) -> str:
    """The command that runs `then` on uploads with these names; without uploads the folder does not exist."""
    folder = shlex.quote(f"{environment.nfs.export}/wp-content/uploads")
    # A NAS may have folders of its own there, such as Synology's @eaDir.
    return on_files(f"test ! -d {folder} || find {folder} ! -path '*/@eaDir/*' -name {shlex.quote(names)} {then}")
