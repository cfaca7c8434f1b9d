<?php
/** Rewrites the statements that create and change tables, and finds those that NDB cannot run. */

namespace Haproof\Ndb;

require_once __DIR__ . '/ndb-sql.php';
require_once __DIR__ . '/ndb-tokens.php';
require_once __DIR__ . '/ndb-tables.php';
require_once __DIR__ . '/ndb-definitions.php';
require_once __DIR__ . '/ndb-rules.php';
require_once __DIR__ . '/ndb-alteration.php';

const ENGINE = 'ndbcluster';

/**
 * The statement for NDB.
 *
 * @param callable $read_row runs a query, and returns its first row as a list; null if it has none or fails
 */
function adapt_statement(string $sql, callable $read_row, Findings $findings, bool $has_one_sql_node = false): string
{
    if (!$has_one_sql_node && $program = find_stored_program($sql)) {
        $findings->problems[] = "the $program is refused: NDB does not replicate it, and a failover would lose it";
        return create_refusal('NDB does not replicate views, triggers, routines and events to the other SQL nodes');
    }
    try {
        $tokens = Tokens::parse($sql);
    } catch (UnknownSyntax $error) {
        return $sql; // the server reports it
    }
    try {
        return rewrite(clone $tokens, $read_row, $findings) ?? $sql;
    } catch (UnknownSyntax $error) {
        // Such as a table from a query, or a column that is missing. The server decides, but not for another engine.
        return preg_match('/\bENGINE\b/i', $sql) ? replace_engine($tokens) : $sql;
    }
}

/** Replaces only options that have their usual form: in ALTER TABLE, `engine` may also be a column. */
function replace_engine(Tokens $tokens): string
{
    $sql = '';
    while (!in_array($tokens->peek(), ['', 'SELECT'], true)) {
        $is_engine = $tokens->accept('ENGINE INNODB', 'ENGINE MYISAM', 'ENGINE MEMORY')
            || $tokens->accept('ENGINE =') && !$tokens->is_empty() && $tokens->take();
        $sql .= $is_engine ? ' ENGINE=' . ENGINE : ($tokens->is_empty() ? '' : $tokens->take_with_space());
    }
    return trim("$sql {$tokens->take_rest()}");
}

/** Null if the statement can stay as it is. */
function rewrite(Tokens $tokens, callable $read_row, Findings $findings): ?string
{
    if ($verb = $tokens->accept('CREATE TABLE IF NOT EXISTS', 'CREATE TABLE')) {
        [$target, $name] = $tokens->take_table_name();
        $table = parse_table($name, $tokens);
        adapt_table($table, $findings);
        return "$verb $target {$table->render(ENGINE)}";
    }
    if ($verb = $tokens->accept('CREATE TEMPORARY TABLE IF NOT EXISTS', 'CREATE TEMPORARY TABLE')) {
        return rewrite_temporary_table($verb, $tokens, $read_row);
    }
    if ($tokens->accept('ALTER TABLE')) {
        return rewrite_alteration($tokens->take_table_name(), $tokens->take_list(), $read_row, $findings);
    }
    $verb = $tokens->accept('CREATE INDEX', 'CREATE UNIQUE INDEX', 'CREATE FULLTEXT INDEX', 'CREATE SPATIAL INDEX')
        ?: $tokens->accept('DROP INDEX');
    if ($verb) {
        $index = $tokens->take();
        $tokens->accept('USING BTREE ON', 'USING HASH ON', 'ON');
        $names = $tokens->take_table_name();
        $clause = Tokens::parse(str_replace('CREATE', 'ADD', $verb) . " $index {$tokens->take_rest()}");
        return rewrite_alteration($names, [$clause], $read_row, $findings);
    }
    if ($tokens->accept('SAVEPOINT')) {
        $findings->problems[] = 'NDB has no savepoints: the statement SAVEPOINT fails inside a transaction, and so '
            . 'does a rollback to it';
    }
    return null;
}

/** What follows the name in the server's CREATE TABLE; null if there is no such table, or it is temporary. */
function read_definition(string $target, callable $read_row): ?string
{
    $tokens = Tokens::parse($read_row("SHOW CREATE TABLE $target")[1] ?? '');
    return $tokens->accept('CREATE TABLE') && $tokens->take_name() !== '' ? $tokens->take_rest() : null;
}

/** NDB has no temporary tables, so MySQL cannot make one LIKE a table of NDB. */
function rewrite_temporary_table(string $verb, Tokens $tokens, callable $read_row): ?string
{
    [$target, $name] = $tokens->take_table_name();
    $definition = $tokens->accept('LIKE') ? read_definition($tokens->take_table_name()[0], $read_row) : null;
    if ($definition === null) {
        return null;
    }
    $table = parse_table($name, Tokens::parse($definition));
    [$table->foreign_keys, $table->auto_increment] = [[], ''];
    return "$verb $target {$table->render('InnoDB')}";
}

/** @param Tokens[] $clauses */
function rewrite_alteration(array $names, array $clauses, callable $read_row, Findings $findings): ?string
{
    [$target, $name] = $names;
    $definition = read_definition($target, $read_row);
    if ($definition === null) {
        return null;
    }
    $names_engine = array_filter($clauses, fn($clause) => $clause->peek() === 'ENGINE');
    if (!$names_engine && parse_table($name, Tokens::parse($definition))->engine !== ENGINE) {
        return null;
    }
    $alteration = new Alteration($name, $definition);
    array_map([$alteration, 'apply'], $clauses);
    $has_longer_value = function (Column $text, Column $string) use ($target, $read_row): bool {
        $length = ($string->type === 'varchar' ? 'CHAR_LENGTH(' : 'LENGTH(') . quote_name($text->name) . ')';
        // If the query fails, the text stays.
        return ($read_row("SELECT COUNT(*) FROM $target WHERE $length > {$string->length()}")[0] ?? 1) > 0;
    };
    // Without a clause, the statement succeeds and changes nothing.
    return rtrim("ALTER TABLE $target " . implode(', ', $alteration->render($findings, $has_longer_value)));
}

/** The kind and the name of the view, trigger, routine or event that `$sql` creates or changes; else null. */
function find_stored_program(string $sql): ?string
{
    $name = '(?:`(?:[^`]|``)*+`|' . STRING . '|[\w$.%\x80-\xff-]++)';
    $option = "OR REPLACE|ALGORITHM = \\w++|SQL SECURITY \\w++|DEFINER = $name(?:@$name| \\( \\))?";
    $words = "(?:CREATE|ALTER) (?:(?:$option) )*+(VIEW|TRIGGER|PROCEDURE|FUNCTION|EVENT)\\b (?:IF NOT EXISTS )?";
    $match = match_start($sql, "$words($name(?:\\.?$name)*+)");
    return $match ? strtolower($match[1]) . ' ' . str_replace('`', '', $match[2]) : null;
}
