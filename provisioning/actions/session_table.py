"""The table of PHP's sessions, which provisioning/php/sessions-table.php uses.

It has a schema of its own. So no backup has sessions or locks them, and a restore finds the site's schema empty.
"""

SCHEMA, TABLE = "haproof_sessions", "sessions"
SESSIONS = f"{SCHEMA}.{TABLE}"
FIND_SESSIONS = (
    f"SELECT engine FROM information_schema.tables WHERE table_schema = '{SCHEMA}' AND table_name = '{TABLE}' "
    "AND engine = 'ndbcluster'"
)


def define_sessions(engine: str = "ndbcluster") -> str:
    """The SQL that creates it, or moves it to the engine with its rows. `id` is a digest of the session's id."""
    return (
        f"CREATE DATABASE IF NOT EXISTS `{SCHEMA}`;\n"
        f"CREATE TABLE IF NOT EXISTS {SESSIONS} (id BINARY(32) NOT NULL, holder BIGINT NOT NULL, beat BIGINT NOT NULL, "
        f"expires BIGINT NOT NULL, data LONGBLOB NOT NULL, PRIMARY KEY (id) USING HASH) ENGINE={engine};\n"
        f"ALTER TABLE {SESSIONS} ENGINE={engine};\n"
    )
