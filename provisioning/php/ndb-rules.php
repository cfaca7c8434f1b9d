<?php
/**
 * The rules that adapt a table to NDB. No value gets shorter, and every change is a remark.
 *
 * The import has the same rules in provisioning/dumps/ndb.py. Change both: tests/plugins/test_same_rules.py requires
 * the same tables and the same messages.
 */

namespace Haproof\Ndb;

const KEY_SIZE_MAX = 3072; // bytes
const ROW_SIZE_MAX = 30000; // bytes
const COLUMNS_MAX = 512;
// The bytes of a text or blob in the row itself, with its header; NDB stores the rest in another table.
const TEXT_BYTES = 272;
const JSON_BYTES = 4016;
const HIDDEN_KEY_BYTES = 8; // in a table without a primary key
const TEXT_MAX_BYTES = 65535; // in the types text and blob
const CHARACTER_SIZES = ['latin1' => 1, 'ascii' => 1, 'binary' => 1, 'utf8' => 3, 'utf8mb3' => 3]; // others: at most 4
const FIXED_BYTES = [ // others: at most 8
    'tinyint' => 1, 'bool' => 1, 'boolean' => 1, 'smallint' => 2, 'mediumint' => 3, 'int' => 4, 'integer' => 4,
    'decimal' => 30, 'numeric' => 30, 'enum' => 2, 'year' => 1, 'date' => 3,
];
const FORMER_PRIMARY_KEY = 'former_primary_key'; // the name of a primary key that has become a unique index

/** What the administrator learns: `remarks` are changes, `problems` are what NDB cannot do. */
final class Findings
{
    public array $remarks = [];
    public array $problems = [];
}

/** Changes the table so that NDB accepts it. FULLTEXT and SPATIAL indexes are left out, and are problems. */
function adapt_table(Table $table, Findings $findings): void
{
    foreach ($table->keys as $key) {
        foreach ($key->parts as $part) {
            if ($part->column !== '' && !$table->find_column($part->column)) {
                $findings->problems[] = "the table $table->name has an index on $part->column, and no such column";
                return;
            }
        }
    }
    adapt_keys($table, $findings);
    require_primary_key($table, $findings);
    narrow_row($table, $findings);
    adapt_foreign_keys($table, $findings);
    foreach ($table->columns as $column) {
        if ($column->is_blob() && !preg_match('/^(\(|NULL$|$)/i', $column->default)) {
            $column->default = "($column->default)"; // MySQL accepts only an expression there
        }
    }
    if (count($table->columns) > COLUMNS_MAX) {
        $findings->problems[] = "the table $table->name has more than the " . COLUMNS_MAX . ' columns that NDB allows';
    }
}

function count_string_bytes(Table $table, Column $column): int
{
    $is_binary = strpos($column->type, 'binary') !== false;
    return $column->length() * ($is_binary ? 1 : (CHARACTER_SIZES[$table->find_charset($column)] ?? 4));
}

/** The most bytes that a column needs in a row or in a key. NDB aligns columns to four bytes. */
function count_column_bytes(Table $table, Column $column): int
{
    if ($column->is_blob()) {
        return $column->type === 'json' ? JSON_BYTES : TEXT_BYTES;
    }
    if (in_array($column->type, ['char', 'varchar', 'binary', 'varbinary'], true)) {
        $count = count_string_bytes($table, $column) + ($column->type[0] === 'v' ? 2 : 0);
    } else {
        $count = FIXED_BYTES[$column->type] ?? 8;
    }
    return intdiv($count + 3, 4) * 4;
}

/** @param Column[] $columns */
function count_bytes(Table $table, array $columns): int
{
    return array_sum(array_map(fn($column) => count_column_bytes($table, $column), $columns));
}

/** Why NDB cannot index the whole columns of the key; empty if it can. */
function explain_key(Table $table, Key $key): string
{
    if (in_array('', $key->list_columns(), true)) {
        return 'NDB does not index expressions';
    }
    $columns = array_map([$table, 'find_column'], $key->list_columns());
    if (array_filter($columns, fn($column) => $column->is_blob())) {
        return 'NDB does not index texts';
    }
    if (array_filter($columns, fn($column) => $column->type === 'bit')) {
        return 'NDB does not index bits';
    }
    if (array_filter($columns, fn($column) => $column->expression && !$column->is_stored)) {
        return 'NDB does not index virtual columns';
    }
    return count_bytes($table, $columns) > KEY_SIZE_MAX
        ? 'NDB indexes whole columns, up to ' . KEY_SIZE_MAX . ' bytes'
        : '';
}

function adapt_keys(Table $table, Findings $findings): void
{
    $kept = [];
    foreach ($table->keys as $key) {
        $reason = explain_key($table, $key);
        if ($key->kind === 'FULLTEXT' || $key->kind === 'SPATIAL') {
            $findings->problems[] = "the table $table->name has the $key->kind index $key, and NDB has none of this "
                . 'kind: remove the index, and the plugin that searches with it';
        } elseif ($reason && !$key->is_unique()) {
            array_push($kept, ...shorten_key($table, $key, $findings));
        } elseif ($reason) {
            $kept[] = index_copies($table, $key, $reason, $findings);
        } elseif ($key->is_unique() && array_filter(array_column($key->parts, 'length'))) {
            $findings->remarks[] = "make whole values unique in the index $key of $table->name, not their start: NDB "
                . 'indexes whole columns';
            $kept[] = new Key($key->kind, $key->name, array_map(fn($part) => new KeyPart($part->column), $key->parts));
        } else {
            $kept[] = $key;
        }
    }
    $table->keys = $kept;
}

/**
 * The index on the columns before the first one that NDB cannot index; none if no column is left.
 *
 * It keeps its name, also if another index has the same columns: plugins look for the name, and may drop the other.
 *
 * @return Key[]
 */
function shorten_key(Table $table, Key $key, Findings $findings): array
{
    [$short, $reason] = [clone $key, ''];
    while ($obstacle = explain_key($table, $short)) {
        $reason = $obstacle;
        array_pop($short->parts);
    }
    if (!$short->parts) {
        $findings->remarks[] = "leave out the index $key of $table->name: $reason";
        return [];
    }
    $columns = implode(', ', array_column($short->parts, 'column'));
    $findings->remarks[] = "shorten the index $key of $table->name to $columns: $reason";
    return [$short];
}

/** An invisible column in which MySQL keeps a copy of the first characters of another. */
function create_copy(Column $source, int $length): Column
{
    $name = preg_replace('/^(.{50}).+/su', '$1', $source->name);
    $is_text = in_array($source->type, [...TEXT_TYPES, 'char', 'varchar'], true);
    $copy = new Column("{$name}_first_$length", $is_text ? 'varchar' : 'varbinary');
    $copy->arguments = "($length)";
    [$copy->modifiers, $copy->charset, $copy->collation] = [$source->modifiers, $source->charset, $source->collation];
    $copy->expression = '(left(' . quote_name($source->name) . ",$length))";
    $copy->is_stored = true;
    $copy->attributes = ['INVISIBLE'];
    return $copy;
}

/** What a column of `create_copy` is a copy of; null for any other column. */
function find_copied_part(Column $column): ?KeyPart
{
    $is_copy = preg_match('/^\(left\(([`"].+[`"]),(\d+)\)\)$/s', $column->expression, $match)
        && preg_match("/_first_$match[2]$/", $column->name)
        && $column->attributes === ['INVISIBLE'];
    return $is_copy ? new KeyPart(Tokens::parse($match[1])->take_name(), (int) $match[2]) : null;
}

/** The same uniqueness, on copies of the indexed characters. */
function index_copies(Table $table, Key $key, string $reason, Findings $findings): Key
{
    $parts = [];
    foreach ($key->parts as $part) {
        if (!$part->length) {
            $parts[] = $part;
            continue;
        }
        $copy = create_copy($table->find_column($part->column), $part->length);
        if (($table->columns[strtolower($copy->name)] ??= $copy)->render() !== $copy->render()) {
            $findings->problems[] = "the table $table->name has a column $copy->name; its index $key needs the name";
        }
        $parts[] = new KeyPart($copy->name);
    }
    $adapted = new Key('UNIQUE', $key->kind === 'PRIMARY' ? FORMER_PRIMARY_KEY : $key->name, $parts);
    if (explain_key($table, $adapted)) {
        $findings->problems[] = "the table $table->name has the unique index $key, and $reason";
    } else {
        $findings->remarks[] = "keep the index $key of $table->name unique with an invisible column: $reason";
    }
    return $adapted;
}

/** Gives a varchar or varbinary a type that NDB stores outside of the row, and that holds all its values. */
function store_as_text(Table $table, Column $column): void
{
    $size = count_string_bytes($table, $column) > TEXT_MAX_BYTES ? 'medium' : '';
    [$column->type, $column->arguments] = [$size . ($column->type === 'varchar' ? 'text' : 'blob'), ''];
}

/** Stores the widest strings as texts until the row fits. Columns of an index come last, and end it. */
function narrow_row(Table $table, Findings $findings): void
{
    $hidden_bytes = $table->find_primary_key() ? 0 : HIDDEN_KEY_BYTES;
    $count_row_bytes = fn() => $hidden_bytes + count_bytes($table, $table->columns);
    [$indexed, $needed, $candidates, $changed] = [[], [], [], []];
    foreach ($table->keys as $key) {
        $indexed += array_flip($key->list_columns());
        $needed += $key->is_unique() ? array_flip($key->list_columns()) : [];
    }
    foreach ($table->foreign_keys as $key) {
        $needed += array_change_key_case(array_flip($key->columns));
    }
    foreach ($table->columns as $name => $column) {
        $bytes = count_column_bytes($table, $column);
        if (in_array($column->type, ['varchar', 'varbinary'], true) && !isset($needed[$name]) && $bytes > TEXT_BYTES) {
            $candidates[] = [isset($indexed[$name]), -$bytes, count($candidates), $column];
        }
    }
    sort($candidates);
    while ($candidates && $count_row_bytes() > ROW_SIZE_MAX) {
        $column = array_shift($candidates)[3];
        store_as_text($table, $column);
        $changed[strtolower($column->name)] = $column->name;
    }
    if ($count_row_bytes() > ROW_SIZE_MAX) {
        $findings->problems[] = "the table $table->name has rows of up to {$count_row_bytes()} bytes, and NDB allows "
            . ROW_SIZE_MAX;
    } elseif ($changed) {
        $findings->remarks[] = 'store ' . implode(', ', $changed) . " of $table->name as text: NDB's rows end at "
            . ROW_SIZE_MAX . ' bytes';
        if (array_intersect_key($indexed, $changed)) {
            adapt_keys($table, $findings);
        }
    }
}

/** NDB numbers the rows of a table without a primary key itself, and has one counter per table. */
function require_primary_key(Table $table, Findings $findings): void
{
    $counter = current(array_filter($table->columns, fn($column) => $column->is_auto_increment));
    if ($table->find_primary_key() || !$counter) {
        return;
    }
    foreach ($table->keys as $key) {
        $nullable = array_filter($key->parts, fn($part) => $table->find_column($part->column)->is_nullable ?? true);
        if ($key->is_unique() && !$nullable) {
            // The index stays: WordPress's dbDelta would add it again.
            array_unshift($table->keys, new Key('PRIMARY', 'PRIMARY', $key->parts));
            $findings->remarks[] = "add a primary key like the index $key to $table->name: NDB needs one";
            return;
        }
    }
    $findings->problems[] = "the table $table->name has a column with AUTO_INCREMENT and no primary key: make "
        . "$counter->name that key";
}

function adapt_foreign_keys(Table $table, Findings $findings): void
{
    $has_blob = (bool) array_filter($table->columns, fn($column) => $column->is_blob());
    foreach ($table->foreign_keys as $key) {
        if ($key->on_delete === 'CASCADE' && $has_blob) {
            $findings->problems[] = "the table $table->name has a foreign key that NDB cannot have, with ON DELETE "
                . 'CASCADE in a table with a text: remove the key ' . ($key->name ?: $key->columns[0]);
        } elseif ($key->on_update === 'CASCADE') {
            $key->on_update = '';
            $findings->remarks[] = "forbid changes of keys of $key->parent_name that $table->name refers to: NDB has "
                . 'no ON UPDATE CASCADE';
        }
    }
}
