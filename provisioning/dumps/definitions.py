"""Parses CREATE TABLE and ALTER TABLE into a `Table`. An unknown clause is an error: it is never skipped."""

import re

from provisioning.dumps.errors import DumpError
from provisioning.dumps.tables import Column, ForeignKey, Key, KeyPart, Table
from provisioning.dumps.tokens import Tokens

ACTIONS = ("CASCADE", "RESTRICT", "SET NULL", "SET DEFAULT", "NO ACTION")
KEY_WORDS = ("PRIMARY", "UNIQUE", "FULLTEXT", "SPATIAL", "KEY", "INDEX")
CHARSET = ("CHARACTER SET", "CHARSET")


def parse_table(name: str, tokens: Tokens) -> Table:
    """The table that the tokens after `CREATE TABLE name` define; raises DumpError."""
    table = Table(name)
    for item in tokens.take_brackets():
        _add_definition(table, item)
    _set_options(table, tokens)
    return table


def alter_table(table: Table, tokens: Tokens) -> None:
    """Apply the tokens after `ALTER TABLE name`, as far as they complete a definition; raises DumpError."""
    for item in tokens.take_list():
        if item.accept("ADD"):
            if item.peek() not in (*KEY_WORDS, "CONSTRAINT", "FOREIGN", "CHECK"):
                raise DumpError(f"adds a column to {table.name}, which haproof does not import")
            _add_definition(table, item)
        elif item.accept("MODIFY COLUMN", "MODIFY"):
            column = _parse_column(table, item)
            former = table.columns.get(column.name.lower())
            if former is None or former.type != column.type:
                raise DumpError(f"changes the column {column.name} of {table.name}, which haproof does not import")
            table.columns[column.name.lower()] = column
        elif item.peek() == "AUTO_INCREMENT":
            _set_options(table, item)
        elif not item.accept("DISABLE KEYS", "ENABLE KEYS"):
            raise item.create_error()


def _take_word(tokens: Tokens) -> str:
    tokens.accept("=")
    word = tokens.take_name()
    if not re.fullmatch(r"\w+", word, re.ASCII):
        raise DumpError("has an invalid option")
    return word.lower()


def _set_options(table: Table, tokens: Tokens) -> None:
    """Keep the options that concern values. The others are about the old engine's files and partitions."""
    while tokens:
        if tokens.accept("AUTO_INCREMENT"):
            table.auto_increment = _take_word(tokens)
        elif tokens.accept(*CHARSET):
            table.charset = _take_word(tokens)
        elif tokens.accept("COLLATE"):
            table.collation = _take_word(tokens)
        elif tokens.peek() in ("SELECT", "VERSIONING", "UNION", "CONNECTION", "CREATE", "INSERT"):
            raise tokens.create_error()
        else:
            tokens.take()


def _add_definition(table: Table, tokens: Tokens) -> None:
    name = ""
    if tokens.accept("CONSTRAINT") and tokens.peek() not in ("PRIMARY", "UNIQUE", "FOREIGN", "CHECK"):
        name = tokens.take_name()
    if tokens.accept("FOREIGN KEY"):
        table.foreign_keys.append(_parse_foreign_key(name, tokens))
    elif tokens.accept("CHECK"):  # without its name, which MySQL wants to be unique among all tables
        table.checks.append(f"CHECK {tokens.take()} {tokens.accept('NOT ENFORCED')}".strip())
    elif tokens.peek() in KEY_WORDS:
        table.keys.append(_parse_key(name, tokens))
    else:
        column = _parse_column(table, tokens)
        table.columns[column.name.lower()] = column
    if tokens:
        raise tokens.create_error()


def _parse_key(name: str, tokens: Tokens) -> Key:
    kind = tokens.accept("PRIMARY", "UNIQUE", "FULLTEXT", "SPATIAL")
    tokens.accept("KEY", "INDEX")
    if not tokens.is_at_brackets() and tokens.peek() != "USING":
        name = tokens.take_name()
    tokens.accept("USING BTREE", "USING HASH")
    parts = []
    for item in tokens.take_brackets():
        column = "" if item.is_at_brackets() else item.take_name()
        digits = item.take().strip("( )") if column and item.is_at_brackets() else ""
        parts.append(KeyPart(column, int(digits) if digits.isdecimal() else 0))
    while tokens:  # options of an index do not change which rows it accepts
        tokens.take()
    return Key(kind, "PRIMARY" if kind == "PRIMARY" else name, parts)


def _parse_foreign_key(name: str, tokens: Tokens) -> ForeignKey:
    if not tokens.is_at_brackets():
        tokens.take_name()
    columns = [item.take_name() for item in tokens.take_brackets()]
    if not tokens.accept("REFERENCES"):
        raise tokens.create_error()
    _, parent = tokens.take_qualified_name()
    key = ForeignKey(name, columns, parent, [item.take_name() for item in tokens.take_brackets()])
    while event := tokens.accept("ON DELETE", "ON UPDATE"):
        if event == "ON DELETE":
            key.on_delete = tokens.accept(*ACTIONS)
        else:
            key.on_update = tokens.accept(*ACTIONS)
    return key


def _take_value(tokens: Tokens) -> str:
    """Read a literal, a call or an expression in brackets."""
    value = tokens.take()
    if value.startswith("_") and value.isidentifier():  # a character set, before its string
        return f"{value} {tokens.take()}"
    return value + tokens.take() if tokens.is_at_brackets() else value


def _parse_column(table: Table, tokens: Tokens) -> Column:
    """Read a column; a key in its definition is added to `table`."""
    column = Column(tokens.take_name(), _take_word(tokens))
    tokens.accept("PRECISION")
    if tokens.is_at_brackets():
        column.arguments = tokens.take()
    while tokens:
        if kind := tokens.accept("PRIMARY KEY", "UNIQUE KEY", "UNIQUE"):
            table.keys.append(Key(kind.split()[0], "", [KeyPart(column.name)]))
        elif tokens.accept("GENERATED ALWAYS AS", "AS"):
            column.expression = tokens.take()
            column.is_stored = tokens.accept("STORED", "PERSISTENT", "VIRTUAL") in ("STORED", "PERSISTENT")
        else:
            _set_attribute(column, tokens)
    return column


def _set_attribute(column: Column, tokens: Tokens) -> None:
    if word := tokens.accept("UNSIGNED", "SIGNED", "ZEROFILL", "BINARY"):
        column.modifiers += f" {word.lower()}"
    elif tokens.accept(*CHARSET):
        column.charset = _take_word(tokens)
    elif tokens.accept("COLLATE"):
        column.collation = _take_word(tokens)
    elif word := tokens.accept("NOT NULL", "NULL"):
        column.is_nullable = word == "NULL"
    elif tokens.accept("DEFAULT"):
        column.default = _take_value(tokens)
    elif tokens.accept("AUTO_INCREMENT"):
        column.is_auto_increment = True
    elif word := tokens.accept("ON UPDATE", "COMMENT", "CHECK", "SRID"):
        column.attributes.append(f"{word} {_take_value(tokens)}")
    elif word := tokens.accept("INVISIBLE", "VISIBLE"):
        column.attributes.append(word)
    elif tokens.accept("COLUMN_FORMAT", "STORAGE"):
        tokens.take()
    else:
        raise tokens.create_error()
