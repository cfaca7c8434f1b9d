"""Connects to the site's database, for probes and writers."""

import pymysql
from pydantic import BaseModel, ConfigDict


class SiteDatabase(BaseModel):
    """The site's database, as WordPress logs in to it."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    host: str
    port: int
    user: str
    password: str
    schema_name: str

    def connect(self, timeout_s: float) -> "pymysql.Connection[pymysql.cursors.Cursor]":
        """A connection in autocommit mode with a timeout of `timeout_s` seconds; raises pymysql.err.Error."""
        return pymysql.connect(
            host=self.host,
            port=self.port,
            user=self.user,
            password=self.password.encode(),  # PyMySQL would encode a text as Latin-1
            database=self.schema_name,
            connect_timeout=max(1, round(timeout_s)),
            read_timeout=timeout_s,
            write_timeout=timeout_s,
            # As the site does. PyMySQL would load the trust store for each connection, which takes 40 ms.
            ssl_disabled=True,
            autocommit=True,
        )
