"""Loopback proxies between Kafka's nodes, which can cut one node off from the others.

Every node is advertised as `node-N`. Each JVM has its own hosts file, in which the other nodes' names resolve to a
loopback address that only this JVM uses. A proxy therefore knows the source of a connection from its own address.
"""

import socket
from collections.abc import Mapping
from contextlib import suppress
from threading import Condition, Thread

LOOPBACK = "127.0.0.1"


class Proxies:
    """A proxy for each pair of nodes. A cut link holds its bytes until it heals, as TCP would."""

    def __init__(self, ports: Mapping[int, int]) -> None:
        """`ports` has the port on which each node listens for the other nodes."""
        self._ports = ports
        self._isolated: int | None = None
        self._changed = Condition()
        self._servers = []
        for source in ports:
            for target in ports.keys() - {source}:
                server = socket.create_server((self._host(source, target), ports[target]))
                self._servers.append(server)
                Thread(target=self._accept, args=(server, source, target), daemon=True).start()

    def address(self, node: int) -> str:
        return f"node-{node}:{self._ports[node]}"

    def hosts_file(self, source: int) -> str:
        nodes = [f"{self._host(source, target)} node-{target}\n" for target in self._ports]
        return f"{LOOPBACK} localhost {socket.gethostname()}\n" + "".join(nodes)

    def isolate(self, node: int | None) -> None:
        """Cut a node's links, or heal them all if `node` is None."""
        with self._changed:
            self._isolated = node
            self._changed.notify_all()

    def close(self) -> None:
        self.isolate(None)
        for server in self._servers:
            _close(server)

    @staticmethod
    def _host(source: int, target: int) -> str:
        return LOOPBACK if source == target else f"127.0.0.{10 + source}"

    def _accept(self, server: socket.socket, source: int, target: int) -> None:
        with suppress(OSError):
            while True:
                near, _ = server.accept()
                try:
                    far = socket.create_connection((LOOPBACK, self._ports[target]))
                except OSError:  # The node is down.
                    near.close()
                    continue
                for ends in (near, far), (far, near):
                    Thread(target=self._copy, args=(*ends, (source, target)), daemon=True).start()

    def _copy(self, reader: socket.socket, writer: socket.socket, link: tuple[int, int]) -> None:
        with suppress(OSError):
            writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := reader.recv(1 << 16):
                with self._changed:
                    self._changed.wait_for(lambda: self._isolated not in link)
                writer.sendall(data)
        _close(reader)
        _close(writer)


def _close(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)  # This also wakes the thread that reads from it.
    connection.close()
