"""Who may use a file. Linux's own client asks the server, and caches the answers.

FUSE would pass each such question on, which doubles the time of a page. So the kernel decides by the modes, unless the
server grants what they do not.
"""

import errno
import os
import stat

from .protocol import DIRECTORY, MAY_EXECUTE, MAY_LOOK_UP, MAY_MODIFY, MAY_READ, Node, Server
from .rpc import Caller

STRANGER = Caller(54321, 54321)


def maps_users(server: Server) -> bool:
    """Whether a user may change the mounted folder although its mode forbids that; raises OSError."""
    is_open = server.attributes(server.root, STRANGER).mode & stat.S_IWOTH
    return not is_open and bool(server.access(server.root, MAY_MODIFY, STRANGER))


def require_access(server: Server, node: Node, mode: int, caller: Caller) -> None:
    """Raise OSError unless the server grants `mode`, which has the bits of access(2)."""
    enter = MAY_LOOK_UP if node.attributes.kind == DIRECTORY else MAY_EXECUTE
    wanted = sum(bit for asked, bit in ((os.R_OK, MAY_READ), (os.W_OK, MAY_MODIFY), (os.X_OK, enter)) if mode & asked)
    if wanted and server.access(node.handle, wanted, caller) != wanted:
        raise OSError(errno.EACCES, "the server grants no access")
