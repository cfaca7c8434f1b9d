"""The account with which the file server reads the database on each SQL node.

The site's own account cannot read the routines of other accounts, and must get no privilege outside of its schema.
"""

import hashlib
import json
from collections.abc import Iterator

from common.errors import ActionFailed
from environments.model import Environment
from provisioning.actions.sql_node import ATTRIBUTE, MARK_ROUNDS, Database, quote_schema, quote_sql

USER = "haproof_backup"
# In the order of SHOW GRANTS. Without TRIGGER, mysqldump would leave out triggers, and succeed.
OF_SCHEMA, OF_SERVER = "SELECT, LOCK TABLES, EXECUTE, SHOW VIEW, EVENT, TRIGGER", "SHOW_ROUTINE"


def derive_password(environment: Environment) -> str:
    """The account's password, which changes with that of the site's account."""
    secret = environment.wordpress.database_password.reveal()
    return hashlib.pbkdf2_hmac("sha256", secret.encode(), USER.encode(), MARK_ROUNDS).hex()


def list_account_changes(node: Database) -> Iterator[tuple[str, str]]:
    """Each difference on an SQL node, with the SQL that removes it. The SQL contains the password."""
    environment, site = node.environment, node.site
    rows = node.query(
        f"SELECT host, COALESCE(user_attributes->>'$.metadata.{ATTRIBUTE}', '-') FROM mysql.user WHERE user = '{USER}'"
    )
    marks = {row[0]: row[1] for row in rows}
    for host in marks:
        if host != site.database_clients or not environment.backup:
            account = f"'{USER}'@{quote_sql(host)}"
            yield f"drop {account} on {node.machine.name}", f"DROP USER {account};\n"
    if not environment.backup:
        return
    account, schema = f"'{USER}'@{quote_sql(site.database_clients)}", quote_schema(site.database)
    grants = (f"GRANT {OF_SERVER} ON *.* TO {account}", f"GRANT {OF_SCHEMA} ON {schema}.* TO {account}")
    # The mark shows which password the account has.
    mark = hashlib.sha256(derive_password(environment).encode()).hexdigest()
    if marks.get(site.database_clients) == mark:
        granted = {row[0] for row in node.query(f"SHOW GRANTS FOR {account}") if not row[0].startswith("GRANT USAGE ")}
        if {*map(_unquote, granted)} == {*map(_unquote, grants)}:
            return
    create = (
        f"CREATE USER {account} IDENTIFIED BY '{derive_password(environment)}' "
        f"ATTRIBUTE {quote_sql(json.dumps({ATTRIBUTE: mark}))}"
    )
    statements = (f"DROP USER IF EXISTS {account}", create, *grants)
    yield f"let backups read all of the database on {node.machine.name}", "".join(f"{one};\n" for one in statements)


def _unquote(grant: str) -> str:
    return grant.replace("`", "").replace("'", "")


def declare_account(node: Database) -> None:
    """Create the account, or drop it for a file without [backup]; raises ActionFailed."""
    try:
        if statements := "".join(sql for _, sql in list_account_changes(node)):
            node.query(statements)
    except ActionFailed as error:
        error.output = error.output.replace(derive_password(node.environment), "***")  # MySQL quotes failed SQL
        raise
