"""The file in which All-in-One WP Migration keeps what its dump lacks: theme, active plugins and `.htaccess`."""

from collections.abc import Mapping
from pathlib import Path

from pydantic import Base64Bytes, BaseModel, ValidationError

from common.errors import ActionFailed
from common.text import escape_line
from provisioning.dumps.site import PREFIX

NAME = "package.json"


class Package(BaseModel):
    """The fields have the names of the file's keys. `Server` has the old web server's files by name."""

    Template: str
    Stylesheet: str
    Plugins: list[str]
    Server: dict[str, Base64Bytes] = {}

    @property
    def options(self) -> dict[str, str]:
        """WordPress's options, with the plugins as PHP serialises a list."""
        items = "".join(f'i:{at};s:{len(name.encode())}:"{name}";' for at, name in enumerate(self.Plugins))
        plugins = f"a:{len(self.Plugins)}:{{{items}}}"
        return {"template": self.Template, "stylesheet": self.Stylesheet, "active_plugins": plugins}

    def render_sql(self, dumped: Mapping[str, str]) -> bytes:
        """The statements that set the options; the dump has rows for those in `dumped`."""
        update = "UPDATE {table} SET option_value = {value} WHERE option_name = '{name}';\n"
        insert = "INSERT INTO {table} (option_name, option_value) VALUES ('{name}', {value});\n"
        return "".join(
            (update if name in dumped else insert).format(
                table=f"{PREFIX}options", name=name, value=f"_utf8mb4 x'{value.encode().hex()}'"
            )
            for name, value in self.options.items()
        ).encode()


def read_package(dump: Path) -> Package | None:
    """The file beside a dump; None if there is none, or if another program's has that name. Raises ActionFailed."""
    path = dump.resolve().with_name(NAME)
    try:
        content = path.read_bytes() if path.is_file() else b""
        return Package.model_validate_json(content) if b'"Stylesheet"' in content else None
    except (OSError, ValidationError) as error:
        raise ActionFailed(f"{escape_line(str(path))} cannot be read; unpack it from the archive again") from error
