"""Drive a client in another language through a subprocess that speaks JSON lines.

    scenario --> Client --{"on": 2, "call": "poll", "with": [100]}--> program --> library --> listener
                        <--{"result": ...} | {"error": [code, text]} | {"absent": text}--

One subprocess serves the whole test session and holds all clients, producers and consumers as objects. Bytes
are sent as Latin-1 strings.
"""

import atexit
import json
import subprocess
import threading
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from tests.integration.clients.client import (
    ClientError,
    Message,
    NotInClientError,
    Place,
    Received,
)


class Program:
    """The subprocess, which handles one call at a time."""

    def __init__(self, command: Sequence[str]) -> None:
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._lock = threading.Lock()
        atexit.register(self.close)

    def ask(self, on: int, call: str, *arguments: Any) -> Any:
        """Call a method of a remote object. Failures raise ClientError or NotInClientError."""
        assert self._process.stdin is not None and self._process.stdout is not None
        with self._lock:
            self._process.stdin.write(json.dumps({"on": on, "call": call, "with": arguments}) + "\n")
            self._process.stdin.flush()
            line = self._process.stdout.readline()
        if not line:
            raise RuntimeError(f"the program ended with {self._process.wait()} at {call}")
        answer = json.loads(line)
        if "error" in answer:
            raise ClientError(*answer["error"])
        if "absent" in answer:
            raise NotInClientError(answer["absent"])
        return answer["result"]

    def close(self) -> None:
        """Close the program's standard input, which makes it exit."""
        assert self._process.stdin is not None
        try:
            self._process.stdin.close()
        except BrokenPipeError:
            pass  # it has already exited, which `ask` reported
        self._process.wait(60)


class Remote:
    """A proxy that forwards calls unchanged to an object in the subprocess."""

    def __init__(self, program: Program, number: int) -> None:
        self.program = program
        self.number = number

    def __getattr__(self, name: str) -> Any:
        return lambda *arguments: self.program.ask(self.number, name, *arguments)


class Producer(Remote):
    def send(self, topic: str, messages: Iterable[Message]) -> list[tuple[int, int]]:
        texts = [
            [
                _text(message.value),
                _text(message.key),
                [[name, _text(value)] for name, value in message.headers],
                message.partition,
                message.timestamp,
            ]
            for message in messages
        ]
        return [
            (partition, offset) for partition, offset in self.program.ask(self.number, "send", topic, texts)
        ]

    def send_offsets(self, consumer: Consumer) -> None:
        self.program.ask(self.number, "send_offsets", consumer.number)


class Consumer(Remote):
    def assign(self, offsets: Mapping[Place, int]) -> None:
        self.program.ask(self.number, "assign", [[*place, offset] for place, offset in offsets.items()])

    def poll(self, timeout_ms: int = 100) -> list[Received]:
        return [
            Received(
                topic,
                partition,
                offset,
                _bytes(key),
                _bytes(value),
                [(name, _bytes(text)) for name, text in headers],
                timestamp,
            )
            for topic, partition, offset, key, value, headers, timestamp in self.program.ask(
                self.number, "poll", timeout_ms
            )
        ]

    def assignment(self) -> set[Place]:
        return {(topic, partition) for topic, partition in self.program.ask(self.number, "assignment")}


class Admin(Remote):
    def create_topic(self, name: str, partitions: int, config: Mapping[str, str] | None = None) -> None:
        self.program.ask(self.number, "create_topic", name, partitions, dict(config or {}))

    def topics(self) -> set[str]:
        return set(self.program.ask(self.number, "topics"))

    def leaders(self, topic: str) -> dict[int, int]:
        return dict(self.program.ask(self.number, "leaders", topic))

    def brokers(self) -> set[int]:
        return set(self.program.ask(self.number, "brokers"))

    def groups(self) -> set[str]:
        return set(self.program.ask(self.number, "groups"))

    def group(self, name: str) -> tuple[str, int]:
        state, count = self.program.ask(self.number, "group", name)
        return state, count


class Client:
    """A client with the interface of the Python drivers. Calls on object 0 create the other objects."""

    def __init__(self, program: Program, servers: str) -> None:
        self._program = program
        self._servers = servers
        self.admin = Admin(program, program.ask(0, "admin", servers))

    def producer(
        self, *, compression: str = "none", idempotent: bool = False, transactional_id: str | None = None
    ) -> Producer:
        options = [self._servers, compression, idempotent, transactional_id]
        return Producer(self._program, self._program.ask(0, "producer", *options))

    def consumer(
        self,
        *topics: str,
        group: str | None = None,
        instance_id: str | None = None,
        read_committed: bool = False,
        protocol: str = "classic",
    ) -> Consumer:
        options = [self._servers, topics, group, instance_id, read_committed, protocol]
        return Consumer(self._program, self._program.ask(0, "consumer", *options))

    def close(self) -> None:
        self._program.ask(0, "close")


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode("latin-1")


def _bytes(text: str | None) -> bytes | None:
    return None if text is None else text.encode("latin-1")
