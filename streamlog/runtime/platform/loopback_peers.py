"""Find the user of the process at the other end of a loopback TCP connection. Only Linux can tell.

Sources: sock_diag(7), `struct inet_diag_req_v2` and `struct inet_diag_msg`; proc_net(5); user_namespaces(7).
"""

import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from struct import Struct
from typing import Any, Final
lazy import socket
lazy from ipaddress import ip_address

_SOCK_DIAG: Final = 4
_BY_FAMILY: Final = 20
_LISTENING: Final = 10
_ALL: Final = 0xFFFFFFFF
_OVERFLOW_USER_ID: Final = 65534
_USER_FIELD, _INODE_FIELD = 7, 9
_REQUEST: Final = Struct("=IHH8xBB2xI36sIII")
_ADDRESSES: Final = Struct(">HH16s16s")
_REPLY: Final = Struct("=4xH11xB62xII")


def peer_user_id(own: tuple[Any, ...], peer: tuple[Any, ...]) -> int | None:
    """Return the user who has the socket at `peer` that is connected to `own`, or None if that is unknown."""
    if sys.platform != "linux":
        return None
    user_id = _from_netlink(own, peer)
    if user_id is None:  # some sandboxes have no such sockets
        user_id = _from_tcp_table(own, peer)
    return None if user_id == _unmapped_user_id() else user_id


def _from_netlink(own: tuple[Any, ...], peer: tuple[Any, ...]) -> int | None:
    if sys.platform != "linux":
        return None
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


def _from_tcp_table(own: tuple[Any, ...], peer: tuple[Any, ...]) -> int | None:
    """Search the kernel's tables of all TCP sockets. An IPv6 socket may be connected to an IPv4 address."""
    tables = {"tcp6": ""} if ":" in peer[0] else {"tcp": "", "tcp6": "::ffff:"}
    for name, prefix in tables.items():
        ends = [_table_address(prefix + host, port) for host, port, *_ in (peer, own)]
        with suppress(OSError), open(f"/proc/net/{name}", encoding="ascii") as table:
            for fields in map(str.split, table):
                if fields[1:3] == ends and fields[_INODE_FIELD] != "0":
                    return int(fields[_USER_FIELD])
    return None


def _table_address(host: str, port: int) -> str:
    """Return an address as the tables spell it: in words of 32 bits that have the machine's byte order."""
    words = memoryview(ip_address(host).packed).cast("I")
    return "".join(f"{word:08X}" for word in words) + f":{port:04X}"


@cache
def _unmapped_user_id() -> int | None:
    """Return the ID that the kernel reports for all users outside this process's user namespace, if there are any."""
    with suppress(OSError):
        if sum(map(int, Path("/proc/self/uid_map").read_text("ascii").split()[2::3])) >= _ALL:
            return None
        return int(Path("/proc/sys/kernel/overflowuid").read_text("ascii"))
    return _OVERFLOW_USER_ID


@cache
def can_name_peers() -> bool:
    """Return whether `peer_user_id` works here, which some sandboxes prevent. Raises OSError without free sockets."""
    if sys.platform != "linux":
        return False
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
    ):
        return peer_user_id(server.getsockname(), client.getsockname()) is not None
