"""Reads the SQL dump of a WordPress site, and writes SQL that NDB accepts (docs/import.md).

Nothing of a dump runs as it is. A first pass (`unpack`, `statements`, `catalogue`) collects the tables, and `plan`
decides about them with `site`, `mariadb`, `ndb` and `memory`. A second pass (`output`) copies the values of the rows.
`declarations` applies a rule of `ndb` to the tables of a built site.
"""
