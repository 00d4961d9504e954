"""A process that keeps working while its parent repeatedly sends it SIGINT.

    python interrupted_worker.py DIRECTORY

It prints "ready", works until standard input is closed, and then prints one line of JSON. It
also prints an empty line for each interrupt that it has handled.

It produces, creates topics, and polls and commits as a group member. It continues after each
KeyboardInterrupt, with a new consumer if necessary.
"""

import json
import os
import signal
import sys
import threading
import time
from typing import Any

import streamlog
from streamlog.errors import ClosedError, IllegalStateError


class Worker:
    def __init__(self, cluster: Any) -> None:
        self.cluster = cluster
        self.attempted = 0
        self.acked: list[tuple[int, int, int]] = []
        self.interrupts = 0
        self.lost: list[Any] = []
        self.steps = 0
        self.is_working = False
        cluster.create_topic("data", partitions=2)
        self.producer = cluster.producer(linger_ms=2)
        self.group = cluster.consumer_group(
            "g", ["data"], enable_auto_commit=False, session_timeout_ms=6_000, heartbeat_interval_ms=500
        )
        self.consumers = 1
        self.consumer = self.group.consumer(on_lost=self.lost.append)
        while not self.consumer.assignment:
            self.consumer.poll(0.1)

    def step(self) -> None:
        self.steps += 1
        number = self.attempted
        self.attempted += 1
        metadata = self.producer.send("data", b"%d" % number, partition=number % 2).result()
        self.acked.append((number, metadata.partition, metadata.offset))
        if number % 5 == 0:
            self.producer.send_many("data", [(None, b"many")] * 3).result()
        if number % 7 == 0:
            self.cluster.create_topic(f"topic-{number}", exist_ok=True)
        if number % 3 == 0:
            self.read()

    def read(self) -> None:
        try:
            self.consumer.poll(0)
            self.consumer.commit()
        except ClosedError, IllegalStateError:
            self.consumer.close()
            self.consumer = self.group.consumer(on_lost=self.lost.append)
            self.consumers += 1

    def work(self, stopping: threading.Event) -> None:
        while not stopping.is_set():
            try:
                self.is_working = True
                while not stopping.is_set():
                    self.step()
                self.is_working = False
            except KeyboardInterrupt:
                self.is_working = False
                self.interrupts += 1
                os.write(1, b"\n")

    def struck(self, number: int, frame: Any) -> None:
        """Raise KeyboardInterrupt, unless the worker is still recovering from the previous one."""
        if self.is_working:
            signal.default_int_handler(number, frame)


def main(path: str) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    stopping = threading.Event()

    def wait_for_the_end() -> None:
        sys.stdin.read()
        stopping.set()

    threading.Thread(target=wait_for_the_end, daemon=True).start()
    with streamlog.open(path, sync="off") as cluster:
        worker = Worker(cluster)
        print("ready", flush=True)
        signal.signal(signal.SIGINT, worker.struck)
        worker.work(stopping)
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        worker.producer.close()
        worker.consumer.close()
        while worker.group.members():  # a member interrupted while leaving may have to time out
            time.sleep(0.1)
    facts = {
        "acked": worker.acked,
        "attempted": worker.attempted,
        "interrupts": worker.interrupts,
        "steps": worker.steps,
        "consumers": worker.consumers,
        "lost": len(worker.lost),
    }
    print(json.dumps(facts), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
