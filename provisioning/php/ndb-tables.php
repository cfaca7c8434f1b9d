<?php
/** The definition of a table, and its SQL. The counterpart of provisioning/dumps/tables.py. */

namespace Haproof\Ndb;

const TEXT_TYPES = ['tinytext', 'text', 'mediumtext', 'longtext'];
// Types whose values NDB stores outside of the row.
const BLOB_TYPES = [
    ...TEXT_TYPES, 'tinyblob', 'blob', 'mediumblob', 'longblob', 'json', 'geometry', 'point', 'linestring', 'polygon',
    'geometrycollection', 'geomcollection', 'multipoint', 'multilinestring', 'multipolygon',
];

function join_words(string ...$words): string
{
    return implode(' ', array_filter($words, 'strlen'));
}

/** `arguments`, `default`, `expression` and `attributes` are SQL. */
final class Column
{
    public string $name;
    public string $type;
    public string $arguments = '';
    public string $modifiers = ''; // such as " unsigned"
    public string $charset = '';
    public string $collation = '';
    public string $expression = ''; // of a generated column
    public bool $is_stored = false;
    public bool $is_nullable = true;
    public string $default = '';
    public bool $is_auto_increment = false;
    public array $attributes = [];

    public function __construct(string $name, string $type)
    {
        [$this->name, $this->type] = [$name, $type];
    }

    /** The declared number of characters or bytes of a string; 1 if there is none. */
    public function length(): int
    {
        return preg_match('/^\( *(\d+) *\)$/', $this->arguments, $match) ? (int) $match[1] : 1;
    }

    public function is_blob(): bool
    {
        return in_array($this->type, BLOB_TYPES, true);
    }

    public function render(): string
    {
        $storage = $this->is_stored ? 'STORED' : 'VIRTUAL';
        return join_words(
            quote_name($this->name) . " $this->type$this->arguments$this->modifiers",
            $this->charset ? "CHARACTER SET $this->charset" : '',
            $this->collation ? "COLLATE $this->collation" : '',
            $this->expression ? "GENERATED ALWAYS AS $this->expression $storage" : '',
            $this->is_nullable ? '' : 'NOT NULL',
            $this->default === '' ? '' : "DEFAULT $this->default",
            $this->is_auto_increment ? 'AUTO_INCREMENT' : '',
            ...$this->attributes,
        );
    }
}

/** A column of an index, or its first `length` characters. An expression has no `column`. */
final class KeyPart
{
    public string $column;
    public int $length;

    public function __construct(string $column, int $length = 0)
    {
        [$this->column, $this->length] = [$column, $length];
    }

    public function render(): string
    {
        return quote_name($this->column) . ($this->length ? "($this->length)" : '');
    }
}

/** An index; `kind` is PRIMARY, UNIQUE, FULLTEXT, SPATIAL or empty. */
final class Key
{
    public string $kind;
    public string $name;
    /** @var KeyPart[] */
    public array $parts;

    public function __construct(string $kind, string $name, array $parts)
    {
        [$this->kind, $this->name, $this->parts] = [$kind, $name, $parts];
    }

    public function is_unique(): bool
    {
        return $this->kind === 'PRIMARY' || $this->kind === 'UNIQUE';
    }

    /** @return string[] in small letters */
    public function list_columns(): array
    {
        return array_map('strtolower', array_column($this->parts, 'column'));
    }

    public function __toString(): string
    {
        return $this->name !== '' ? $this->name : 'on ' . implode(', ', array_column($this->parts, 'column'));
    }

    public function render_parts(): string
    {
        return '(' . implode(',', array_map(fn($part) => $part->render(), $this->parts)) . ')';
    }

    public function render(): string
    {
        $name = $this->name === '' || $this->kind === 'PRIMARY' ? '' : quote_name($this->name);
        return join_words($this->kind, 'KEY', $name, $this->render_parts());
    }
}

/** `parent` and the actions are SQL. */
final class ForeignKey
{
    public string $name;
    public array $columns;
    public string $parent;
    public string $parent_name;
    public array $parent_columns;
    public string $on_delete = '';
    public string $on_update = '';

    public function render(): string
    {
        $list = fn($names) => '(' . implode(', ', array_map(fn($name) => quote_name($name), $names)) . ')';
        return join_words(
            $this->name === '' ? '' : 'CONSTRAINT ' . quote_name($this->name),
            "FOREIGN KEY {$list($this->columns)} REFERENCES $this->parent {$list($this->parent_columns)}",
            $this->on_delete ? "ON DELETE $this->on_delete" : '',
            $this->on_update ? "ON UPDATE $this->on_update" : '',
        );
    }
}

final class Table
{
    public string $name;
    /** @var array<string, Column> by their names in small letters, as MySQL ignores their case */
    public array $columns = [];
    /** @var Key[] */
    public array $keys = [];
    /** @var ForeignKey[] */
    public array $foreign_keys = [];
    public array $checks = [];
    public string $engine = '';
    public string $auto_increment = '';
    public string $charset = '';
    public string $collation = '';
    public string $comment = '';

    public function __construct(string $name)
    {
        $this->name = $name;
    }

    public function find_column(string $name): ?Column
    {
        return $this->columns[strtolower($name)] ?? null;
    }

    public function find_primary_key(): ?Key
    {
        return current(array_filter($this->keys, fn($key) => $key->kind === 'PRIMARY')) ?: null;
    }

    /** The character set of a column, or of its collation; empty if the database decides. */
    public function find_charset(Column $column): string
    {
        return explode('_', $column->charset ?: $column->collation ?: $this->charset ?: $this->collation)[0];
    }

    /** What follows `CREATE TABLE name`. */
    public function render(string $engine): string
    {
        $parts = array_merge(array_values($this->columns), $this->keys, $this->foreign_keys);
        $definitions = implode(",\n  ", [...array_map(fn($part) => $part->render(), $parts), ...$this->checks]);
        return join_words(
            "(\n  $definitions\n) ENGINE=$engine",
            $this->auto_increment ? "AUTO_INCREMENT=$this->auto_increment" : '',
            $this->charset ? "DEFAULT CHARSET=$this->charset" : '',
            $this->collation ? "COLLATE=$this->collation" : '',
            $this->comment ? "COMMENT=$this->comment" : '',
        );
    }
}
