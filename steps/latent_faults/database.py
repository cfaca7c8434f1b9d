"""What the database would lose or change at a restart, and what else writes to the database."""

from pytest_bdd import then

from clients.mysql_settings import QUERY, READ_CONFIGURED, list_changed
from provisioning.actions.sql_node import Database, quote_sql
from steps.assertions import assert_no_failures


@then("the data nodes write every table of the site to disk")
def tables_are_logged(database: Database) -> None:
    """NDB keeps the rows of a table with NOLOGGING in memory only."""
    schema = quote_sql(database.site.database)
    rows = database.query(f"SELECT table_name, logging FROM ndbinfo.dictionary_tables WHERE database_name = {schema}")
    assert rows, "expected tables of the site in the NDB cluster, found none"
    failure = "expected its rows on disk, found NOLOGGING: they are lost when all data nodes restart"
    assert_no_failures({name: [] if is_logged == "1" else [failure] for name, is_logged in rows})


@then("no setting of an SQL node differs from its configuration file, now or at its next start")
def settings_are_those_of_the_file(database: Database) -> None:
    """With SET GLOBAL or SET PERSIST, the database differs from the declared settings before or after a restart."""
    failures = {}
    for node in database.nodes:
        changed = list_changed(node.query(QUERY), node.shell.check(node.machine, READ_CONFIGURED))
        failures[node.machine.name] = [
            f"expected {one.name} = {one.configured}, found {one.value} by SET "
            + ("PERSIST, at its next start" if one.is_persisted else "GLOBAL")
            for one in changed
        ]
    assert_no_failures(failures)


@then("no trigger or event of another account acts on the site's schema")
def only_the_site_writes(database: Database) -> None:
    """The triggers and events of plugins belong to the site's account."""
    site = database.site
    schema, account = quote_sql(site.database), quote_sql(f"{site.database_user}@{site.database_clients}")
    sql = (
        f"SELECT 'trigger', trigger_name, definer FROM information_schema.triggers WHERE trigger_schema = {schema}"
        f" AND definer <> {account} UNION ALL SELECT 'event', event_name, definer FROM information_schema.events"
        f" WHERE event_schema = {schema} AND status = 'ENABLED' AND definer <> {account}"
    )
    assert_no_failures(
        {
            node.machine.name: [
                f"expected only the site to change its data, found the {kind} {name} of {definer}"
                for kind, name, definer in node.query(sql)
            ]
            for node in database.nodes
        }
    )
