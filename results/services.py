"""The ids of the services that drills probe; `results.names` has their readable names."""

from collections.abc import Mapping

from results.impact import READERS_AT

EDITORS = ("write/post", "write/upload")
WRITES = ("write/row", *EDITORS)
# A small file that needs no database, and complete pages, which do: at the virtual address and at the public host.
ADDRESSES, PAGES = ("vip", "public"), ("page/vip", "page/public")
VISITORS = (*ADDRESSES, *PAGES)
PUBLIC_LONG_TIMEOUT = "public/patient"  # the public host, probed with a timeout of 20 s instead of 4 s
# With a page cache, the services above bypass the cache. Drills then also probe readers of cached pages, keyed by the
# service whose pages they read, and the small file at MetalLB's own address.
READER_OF: Mapping[str, str] = {"page/vip": READERS_AT["inside"], "page/public": READERS_AT["public"]}
READERS, ORIGIN = tuple(READER_OF.values()), "origin"
# Not probed if the environment has no public host.
PUBLIC = ("public", "page/public", PUBLIC_LONG_TIMEOUT, READERS_AT["public"])
API = ("api/read", "api/write")
DATA = ("sql", "write/row")
FILES = ("nfs", "nfs/read", "nfs/write")

OWNERS = "owners/"  # prefix of a virtual address; the state names the machines that answer for the address
