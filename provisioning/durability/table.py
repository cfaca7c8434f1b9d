"""The clock: the table by which replicas and drills read NDB's checkpoints.

It has a schema of its own, which backups and restores of the site do not touch.
"""

SCHEMA, TABLE = "haproof_clock", "ticks"
CLOCK = f"{SCHEMA}.{TABLE}"
IN_MEMORY = "NDB_TABLE=NOLOGGING=1"  # its rows end with a restart of the cluster, and its writes wear no disk
FIND_CLOCK = (
    f"SELECT table_comment FROM information_schema.tables WHERE table_schema = '{SCHEMA}' AND table_name = '{TABLE}' "
    f"AND engine = 'ndbcluster' AND table_comment = '{IN_MEMORY}'"
)
CREATE_CLOCK = (
    f"CREATE DATABASE IF NOT EXISTS `{SCHEMA}`;\n"
    f"DROP TABLE IF EXISTS {CLOCK};\n"
    f"CREATE TABLE {CLOCK} (slot INT NOT NULL, life BIGINT NOT NULL, tick BIGINT NOT NULL, "
    f"PRIMARY KEY (slot) USING HASH) ENGINE=ndbcluster COMMENT='{IN_MEMORY}';\n"
)
