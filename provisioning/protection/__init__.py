"""Keeps an import from publishing files that the old site protected (docs/import.md).

`syntax` reads a `.htaccess`, `directives` and `rewrites` say what each of its rules does, and `htaccess` writes the
file for the replicas' Apache. `servers` finds the rules of other web servers, and `files` the files that no rule names.
`review` decides about the whole site.
"""
