"""Find the user of the process at the other end of a loopback TCP connection. Only Linux can tell.

Source: sock_diag(7), `struct inet_diag_req_v2` and `struct inet_diag_msg`.
"""

from __future__ import annotations

import sys
from functools import cache
from struct import Struct
from typing import Any, Final

_SOCK_DIAG: Final = 4
_BY_FAMILY: Final = 20
_LISTENING: Final = 10
_ALL: Final = 0xFFFFFFFF
_REQUEST: Final = Struct("=IHH8xBB2xI36sIII")
_ADDRESSES: Final = Struct(">HH16s16s")
_REPLY: Final = Struct("=4xH11xB62xII")


def peer_user_id(own: tuple[Any, ...], peer: tuple[Any, ...]) -> int | None:
    """Return the user who has the socket at `peer` that is connected to `own`, or None if no process has one."""
    if sys.platform != "linux":
        return None
    import socket

    family = socket.AF_INET6 if ":" in peer[0] else socket.AF_INET
    try:
        ends = _ADDRESSES.pack(
            peer[1], own[1], socket.inet_pton(family, peer[0]), socket.inet_pton(family, own[0])
        )
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _SOCK_DIAG) as kernel:
            kernel.send(
                _REQUEST.pack(
                    _REQUEST.size, _BY_FAMILY, 1, family, socket.IPPROTO_TCP, _ALL, ends, 0, _ALL, _ALL
                )
            )
            reply = kernel.recv(4096)
    except OSError:
        return None
    kind, state, user_id, inode = _REPLY.unpack_from(reply.ljust(_REPLY.size, b"\0"))
    # A socket that its process has closed has no inode, and may be reported as root's.
    return int(user_id) if kind == _BY_FAMILY and state != _LISTENING and inode else None


@cache
def can_name_peers() -> bool:
    """Return whether `peer_user_id` works here, which some sandboxes prevent. Raises OSError without free sockets."""
    if sys.platform != "linux":
        return False
    import socket

    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
    ):
        return peer_user_id(server.getsockname(), client.getsockname()) is not None
