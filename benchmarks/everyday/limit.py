"""The limit of a shared directory's design in Python: one LMDB commit and one sync for all waiting clients."""

import os
import select
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing.connection import Connection

import lmdb
from msgspec import msgpack

from benchmarks.everyday import timing

ADDRESS = "socket"


def measure() -> dict[str, float]:
    with timing.process(_serve), _writer() as write:
        return {"write": timing.rate(write), "four": timing.rate_of_four(_writer)}


@contextmanager
def _writer() -> Iterator[timing.Operation]:
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(ADDRESS)

        def write() -> None:
            client.send(msgpack.encode(["topic", b"key", timing.VALUE]))
            msgpack.decode(client.recv(100))

        yield write


def _serve(pipe: Connection) -> None:
    store, offset = lmdb.open("store", sync=False, map_size=1 << 30), 0
    journal = os.open("journal", os.O_CREAT | os.O_WRONLY)
    for position in range(0, 8 << 20, 4096):  # one large write could give it large pages, which sync slowly
        os.pwrite(journal, bytes(4096), position)
    os.fsync(journal)
    for requests in _rounds(pipe):
        with store.begin(write=True) as transaction:
            for request in requests.values():
                msgpack.decode(request)
                offset += 1
                transaction.put(offset.to_bytes(8, "big"), request, append=True)
        os.write(journal, b"".join(requests.values()))
        os.fdatasync(journal)
        for client in requests:
            client.send(msgpack.encode([offset]))


def _rounds(pipe: Connection) -> Iterator[dict[socket.socket, bytes]]:
    """Yield the waiting request of each client, until the pipe has a message."""
    listener, poller, clients = socket.socket(socket.AF_UNIX), select.epoll(), {}
    listener.bind(ADDRESS)
    listener.listen()
    for source in (listener, pipe):
        poller.register(source, select.EPOLLIN)
    pipe.send(True)
    while True:
        requests = {}
        for descriptor, _ in poller.poll():
            if descriptor in clients:
                if request := clients[descriptor].recv(65536):
                    requests[clients[descriptor]] = request
                else:
                    clients.pop(descriptor).close()
            elif descriptor == listener.fileno():
                client, _ = listener.accept()
                clients[client.fileno()] = client
                poller.register(client, select.EPOLLIN)
            else:
                return
        if requests:
            yield requests
