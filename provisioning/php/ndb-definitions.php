<?php
/**
 * Parses the definitions of a table, and throws UnknownSyntax. The counterpart of provisioning/dumps/definitions.py.
 *
 * Unknown attributes of a column stay as they are written, for the server to read.
 */

namespace Haproof\Ndb;

const KEY_WORDS = ['PRIMARY', 'UNIQUE', 'FULLTEXT', 'SPATIAL', 'KEY', 'INDEX'];
const CONSTRAINT_WORDS = ['CONSTRAINT', 'FOREIGN', 'CHECK'];
const QUERY_WORDS = ['SELECT', 'AS', 'WITH', 'TABLE', 'VALUES', 'LIKE'];
const ACTIONS = ['CASCADE', 'RESTRICT', 'SET NULL', 'SET DEFAULT', 'NO ACTION'];
// Other spellings of types that the rules must know.
const TYPE_SYNONYMS = [
    'CHARACTER VARYING' => 'varchar', 'CHAR VARYING' => 'varchar', 'CHARACTER' => 'char',
    'LONG VARBINARY' => 'mediumblob', 'LONG VARCHAR' => 'mediumtext', 'LONG' => 'mediumtext',
    'DOUBLE PRECISION' => 'double',
];

/** The table that the tokens after `CREATE TABLE name` define. */
function parse_table(string $name, Tokens $tokens): Table
{
    $table = new Table($name);
    foreach ($tokens->take_brackets() as $item) {
        add_definition($table, $item);
    }
    while (!$tokens->is_empty()) {
        if (in_array($tokens->peek(), QUERY_WORDS, true) || preg_match('/^\(\s*SELECT\b/', $tokens->peek())) {
            throw new UnknownSyntax('columns from a query');
        }
        // Other options are about the files and partitions of another engine.
        accept_option($table, $tokens) || $tokens->take();
    }
    return $table;
}

function take_word(Tokens $tokens): string
{
    $tokens->accept('=');
    return strtolower($tokens->take_name());
}

/** Reads an option of the table, if one follows that NDB has too. */
function accept_option(Table $table, Tokens $tokens): bool
{
    if ($tokens->accept('ENGINE')) {
        $table->engine = take_word($tokens);
    } elseif ($tokens->accept('AUTO_INCREMENT')) {
        $table->auto_increment = take_word($tokens);
    } elseif ($tokens->accept('CHARACTER SET', 'CHARSET')) {
        $table->charset = take_word($tokens);
    } elseif ($tokens->accept('COLLATE')) {
        $table->collation = take_word($tokens);
    } elseif ($tokens->accept('COMMENT =', 'COMMENT')) {
        $table->comment = $tokens->take();
    } else {
        return false;
    }
    return true;
}

/** Adds a column, an index or a constraint. */
function add_definition(Table $table, Tokens $tokens): void
{
    $name = '';
    if ($tokens->accept('CONSTRAINT') && !in_array($tokens->peek(), ['PRIMARY', 'UNIQUE', 'FOREIGN', 'CHECK'], true)) {
        $name = $tokens->take_name();
    }
    if ($tokens->accept('FOREIGN KEY')) {
        $table->foreign_keys[] = parse_foreign_key($name, $tokens);
    } elseif ($tokens->peek() === 'CHECK') {
        $table->checks[] = ($name === '' ? '' : 'CONSTRAINT ' . quote_name($name) . ' ') . $tokens->take_rest();
    } elseif (in_array($tokens->peek(), KEY_WORDS, true)) {
        $table->keys[] = parse_key($name, $tokens);
    } elseif (in_array($tokens->peek(), QUERY_WORDS, true)) {
        throw new UnknownSyntax('columns from a query');
    } else {
        $column = parse_column($table, $tokens);
        if ($table->find_column($column->name)) {
            throw new UnknownSyntax("the column $column->name twice");
        }
        $table->columns[strtolower($column->name)] = $column;
    }
    if (!$tokens->is_empty()) {
        throw new UnknownSyntax('an unknown clause');
    }
}

function parse_key(string $name, Tokens $tokens): Key
{
    $kind = $tokens->accept('PRIMARY', 'UNIQUE', 'FULLTEXT', 'SPATIAL');
    $tokens->accept('KEY', 'INDEX');
    if (!$tokens->is_at_brackets() && $tokens->peek() !== 'USING') {
        $name = $tokens->take_name();
    }
    $tokens->accept('USING BTREE', 'USING HASH');
    $parts = [];
    foreach ($tokens->take_brackets() as $item) {
        $column = $item->is_at_brackets() ? '' : $item->take_name();
        $length = $column !== '' && $item->is_at_brackets() ? (int) trim($item->take(), '( )') : 0;
        $parts[] = new KeyPart($column, $length);
    }
    $tokens->take_rest(); // options of an index do not change which rows it accepts
    return new Key($kind, $kind === 'PRIMARY' ? 'PRIMARY' : $name, $parts);
}

function parse_foreign_key(string $name, Tokens $tokens): ForeignKey
{
    $take_names = fn() => array_map(fn($item) => $item->take_name(), $tokens->take_brackets());
    $key = new ForeignKey();
    $key->name = $name;
    $tokens->is_at_brackets() || $tokens->take_name();
    $key->columns = $take_names();
    $tokens->accept('REFERENCES');
    [$key->parent, $key->parent_name] = $tokens->take_table_name();
    $key->parent_columns = $take_names();
    $tokens->accept('MATCH SIMPLE');
    while ($event = $tokens->accept('ON DELETE', 'ON UPDATE')) {
        if ($event === 'ON DELETE') {
            $key->on_delete = $tokens->accept(...ACTIONS);
        } else {
            $key->on_update = $tokens->accept(...ACTIONS);
        }
    }
    return $key;
}

/** Reads a literal, a call or an expression in brackets. */
function take_value(Tokens $tokens): string
{
    $value = $tokens->take();
    if (preg_match('/^(_\w+|[-+])$/', $value)) { // a character set or a sign
        return "$value {$tokens->take()}";
    }
    return $tokens->is_at_brackets() ? $value . $tokens->take() : $value;
}

/** Reads a column, up to its position in ALTER TABLE. A key in its definition is added to the table. */
function parse_column(Table $table, Tokens $tokens): Column
{
    $name = $tokens->take_name();
    $column = new Column($name, TYPE_SYNONYMS[$tokens->accept(...array_keys(TYPE_SYNONYMS))] ?? take_word($tokens));
    if ($tokens->is_at_brackets()) {
        $column->arguments = $tokens->take();
    }
    while (!in_array($tokens->peek(), ['', 'FIRST', 'AFTER'], true)) {
        if ($kind = $tokens->accept('PRIMARY KEY', 'KEY', 'UNIQUE KEY', 'UNIQUE')) {
            $table->keys[] = new Key($kind[0] === 'U' ? 'UNIQUE' : 'PRIMARY', '', [new KeyPart($name)]);
        } elseif ($tokens->accept('GENERATED ALWAYS AS', 'AS')) {
            $column->expression = $tokens->take();
            $column->is_stored = $tokens->accept('STORED', 'VIRTUAL') === 'STORED';
        } else {
            set_attribute($column, $tokens);
        }
    }
    return $column;
}

function set_attribute(Column $column, Tokens $tokens): void
{
    if ($word = $tokens->accept('UNSIGNED', 'SIGNED', 'ZEROFILL', 'BINARY')) {
        $column->modifiers .= ' ' . strtolower($word);
    } elseif ($tokens->accept('CHARACTER SET', 'CHARSET')) {
        $column->charset = take_word($tokens);
    } elseif ($tokens->accept('COLLATE')) {
        $column->collation = take_word($tokens);
    } elseif ($word = $tokens->accept('NOT NULL', 'NULL')) {
        $column->is_nullable = $word === 'NULL';
    } elseif ($tokens->accept('DEFAULT')) {
        $column->default = take_value($tokens);
    } elseif ($tokens->accept('AUTO_INCREMENT')) {
        $column->is_auto_increment = true;
    } elseif ($word = $tokens->accept('ON UPDATE', 'COMMENT', 'CHECK', 'SRID')) {
        $column->attributes[] = "$word " . take_value($tokens);
    } elseif ($word = $tokens->accept('INVISIBLE', 'VISIBLE')) {
        $column->attributes[] = $word;
    } elseif ($tokens->accept('COLUMN_FORMAT', 'STORAGE')) {
        $tokens->take();
    } else {
        $column->attributes[] = $tokens->take_rest();
    }
}
