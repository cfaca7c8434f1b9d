"""The definition of a table, and its CREATE TABLE statement."""

from dataclasses import dataclass, field

from provisioning.dumps.tokens import quote_name

TEXT_TYPES = frozenset({"tinytext", "text", "mediumtext", "longtext"})
GEOMETRY_TYPES = frozenset({"geometry", "point", "linestring", "polygon", "geometrycollection", "geomcollection"})
GEOMETRY_TYPES |= {"multipoint", "multilinestring", "multipolygon"}
# Types whose values NDB stores outside of the row.
BLOB_TYPES = TEXT_TYPES | GEOMETRY_TYPES | {"tinyblob", "blob", "mediumblob", "longblob", "json"}
CHARACTER_TYPES = TEXT_TYPES | {"char", "varchar", "enum", "set", "json"}
STRING_TYPES = frozenset({"char", "varchar", "binary", "varbinary"})
# The most bytes that a value of each other type needs.
FIXED_BYTES = {"tinyint": 1, "bool": 1, "boolean": 1, "smallint": 2, "mediumint": 3, "int": 4, "integer": 4}
FIXED_BYTES |= {"bigint": 8, "float": 8, "double": 8, "real": 8, "decimal": 30, "numeric": 30, "bit": 8, "enum": 2}
FIXED_BYTES |= {"set": 8, "year": 1, "date": 3, "time": 6, "timestamp": 7, "datetime": 8}


@dataclass
class Column:
    """A column. `arguments`, `default`, `expression` and `attributes` are SQL."""

    name: str
    type: str
    arguments: str = ""
    modifiers: str = ""  # such as " unsigned"
    charset: str = ""
    collation: str = ""
    expression: str = ""  # of a generated column
    is_stored: bool = False
    is_nullable: bool = True
    default: str = ""
    is_auto_increment: bool = False
    attributes: list[str] = field(default_factory=list)

    @property
    def length(self) -> int:
        """The declared number of characters or bytes of a string; 1 if there is none."""
        digits = self.arguments.strip("( )")
        return int(digits) if digits.isdecimal() else 1

    def render(self) -> str:
        """The column's definition."""
        parts = (
            f"{quote_name(self.name)} {self.type}{self.arguments}{self.modifiers}",
            self.charset and f"CHARACTER SET {self.charset}",
            self.collation and f"COLLATE {self.collation}",
            self.expression and f"GENERATED ALWAYS AS {self.expression} {'STORED' if self.is_stored else 'VIRTUAL'}",
            "" if self.is_nullable else "NOT NULL",
            self.default and f"DEFAULT {self.default}",
            "AUTO_INCREMENT" if self.is_auto_increment else "",
            *self.attributes,
        )
        return " ".join(filter(None, parts))


@dataclass(frozen=True)
class KeyPart:
    """A column of an index, or its first `length` characters. An expression has no `column`."""

    column: str
    length: int = 0


@dataclass
class Key:
    """An index; `kind` is PRIMARY, UNIQUE, FULLTEXT, SPATIAL or empty."""

    kind: str
    name: str
    parts: list[KeyPart]

    @property
    def is_unique(self) -> bool:
        """Whether it forbids duplicates."""
        return self.kind in ("PRIMARY", "UNIQUE")

    def __str__(self) -> str:
        return self.name or f"on {', '.join(part.column for part in self.parts)}"

    def render(self) -> str:
        """The index's definition."""
        parts = ",".join(quote_name(part.column) + (f"({part.length})" if part.length else "") for part in self.parts)
        name = quote_name(self.name) if self.name and self.kind != "PRIMARY" else ""
        return " ".join(filter(None, (self.kind, "KEY", name, f"({parts})")))


@dataclass
class ForeignKey:
    """A reference to the table `parent`. The actions are SQL, such as CASCADE."""

    name: str
    columns: list[str]
    parent: str
    parent_columns: list[str]
    on_delete: str = ""
    on_update: str = ""

    def render(self) -> str:
        """The constraint's definition."""
        own, other = (", ".join(map(quote_name, names)) for names in (self.columns, self.parent_columns))
        parts = (
            self.name and f"CONSTRAINT {quote_name(self.name)}",
            f"FOREIGN KEY ({own}) REFERENCES {quote_name(self.parent)} ({other})",
            self.on_delete and f"ON DELETE {self.on_delete}",
            self.on_update and f"ON UPDATE {self.on_update}",
        )
        return " ".join(filter(None, parts))


@dataclass
class Table:
    """A table without an engine. `columns` has them by their names in small letters, as MySQL ignores their case."""

    name: str
    columns: dict[str, Column] = field(default_factory=dict)
    keys: list[Key] = field(default_factory=list)
    foreign_keys: list[ForeignKey] = field(default_factory=list)
    checks: list[str] = field(default_factory=list)
    auto_increment: str = ""
    charset: str = ""
    collation: str = ""

    @property
    def primary_key(self) -> Key | None:
        """Its primary key, if it has one."""
        return next((key for key in self.keys if key.kind == "PRIMARY"), None)

    def render(self) -> str:
        """The CREATE TABLE statement. `rebuild.create_import_script` sets the declared engine in its last line."""
        parts: list[Column | Key | ForeignKey] = [*self.columns.values(), *self.keys, *self.foreign_keys]
        definitions = ",\n  ".join([*(part.render() for part in parts), *self.checks])
        options = {"AUTO_INCREMENT": self.auto_increment, "DEFAULT CHARSET": self.charset, "COLLATE": self.collation}
        ending = "".join(f" {name}={value}" for name, value in options.items() if value)
        return f"CREATE TABLE {quote_name(self.name)} (\n  {definitions}\n) ENGINE=ndbcluster{ending};\n"
