"""A minimal Kafka protocol client that gives tests direct control of each request."""

import socket
from typing import Any

from streamlog.format.batch import seal_v2_columns
from streamlog.wire.protocol.codec import APIS, Message, decode_response, encode_request

KEYS = {api.name: key for key, api in APIS.items()}


class WireClient:
    """A single connection. `call` is `send` followed by `receive`."""

    def __init__(self, address: str, timeout: float = 60) -> None:
        host, _, port = address.split(",")[0].rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout)
        self._requested: list[tuple[int, int]] = []

    def __enter__(self) -> WireClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def call(self, name: str, version: int, **fields: Any) -> Message:
        self.send(name, version, **fields)
        return self.receive()

    def send(self, name: str, version: int, **fields: Any) -> None:
        key = KEYS[name]
        self.socket.sendall(encode_request(key, version, len(self._requested), "test", fields))
        self._requested.append((key, version))
        if name == "Produce" and fields.get("acks") == 0:
            self._requested.pop()

    def receive(self) -> Message:
        """Read the next response. Responses arrive in request order."""
        frame = self._read(int.from_bytes(self._read(4), "big"))
        number = int.from_bytes(frame[:4], "big")
        correlation_id, message = decode_response(*self._requested[number], frame)
        assert correlation_id == number
        return message

    def is_closed(self) -> bool:
        """Wait for the listener to send data or disconnect, and return whether it disconnected."""
        try:
            return self.socket.recv(1) == b""
        except ConnectionError:
            return True

    def _read(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            piece = self.socket.recv(size - len(data))
            if not piece:
                raise ConnectionError("closed by the listener")
            data += piece
        return data


def batch(*values: bytes | None, keys: list[bytes | None] | None = None, **options: Any) -> bytes:
    """Return a record batch encoded as Kafka clients send it."""
    options.setdefault("timestamps", 1_700_000_000_000)
    return seal_v2_columns(keys, list(values), **options).encode()


def produce(client: WireClient, topic: str, records: Any, partition: int = 0, **fields: Any) -> Message:
    """Produce to one partition and return that partition's part of the response."""
    response = client.call("Produce", 9, **produce_fields(topic, records, partition, **fields))
    found: Message = response["responses"][0]["partition_responses"][0]
    return found


def produce_fields(topic: str, records: Any, partition: int = 0, **fields: Any) -> dict[str, Any]:
    part = {"index": partition, "records": records}
    return {
        "acks": -1,
        "timeout_ms": 5_000,
        "topic_data": [{"name": topic, "partition_data": [part]}],
        **fields,
    }


def fetch_fields(topic: str, offset: int, partition: int = 0, **fields: Any) -> dict[str, Any]:
    part = {"partition": partition, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
    return {
        "max_wait_ms": 0,
        "min_bytes": 1,
        "max_bytes": 1 << 24,
        "isolation_level": 0,
        "topics": [{"topic": topic, "partitions": [part]}],
        **fields,
    }


def fetch(client: WireClient, topic: str, offset: int, partition: int = 0, **fields: Any) -> Message:
    """Fetch from one partition and return that partition's part of the response."""
    response = client.call("Fetch", 12, **fetch_fields(topic, offset, partition, **fields))
    found: Message = response["responses"][0]["partitions"][0]
    return found
