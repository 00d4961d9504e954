"""Each way to read a topic, as a function that passes the values to a handler. Also runs as a process."""

import asyncio
import sys
import threading
from dataclasses import dataclass

import streamlog
from streamlog.connectors import Worker
from streamlog.streams import Streams


@dataclass
class Visit:
    number: int


def declare(cluster, name="visits", **options):
    return cluster.declare_topic(name, key=str, value=Visit, partitions=2, **options)


class Reader:
    """The blocking readers. `stop` asks the one that is running to end."""

    def __init__(self, cluster, visits, handle, stop_at_end=False):
        self.cluster, self.visits, self.handle = cluster, visits, handle
        self.options = {"stop_at_end": stop_at_end}
        self.stop = None

    def group(self, kind="consumer_group"):
        group = getattr(self.cluster, kind)("desk", [self.visits])
        self.stop = group.stop
        return group

    def consumer(self, kind="consumer_group"):
        consumer = self.group(kind).consumer(**self.options)
        self.stop = consumer.close
        return consumer

    def application(self):
        app = Streams(self.cluster, "desk")
        self.stop = app.stop
        return app, app.stream(self.visits)

    def handle_record(self, record):
        return self.handle(record.value)

    def handle_all(self, records):
        for record in records:
            self.handle(record.value)

    def loop(self):
        with self.consumer() as consumer:
            self.handle_all(consumer)

    def poll(self):
        with self.consumer() as consumer:
            while not consumer.at_end:
                self.handle_all(consumer.poll())

    def queue_loop(self):
        with self.consumer("share_group") as consumer:
            self.handle_all(consumer)

    def run(self):
        return self.group().run(self.handle_record, **self.options)

    def run_batches(self):
        return self.group().run_batches(self.handle_all, max_poll_records=2, **self.options)

    def process(self):
        return self.cluster.process(self.group(), self.handle_record, **self.options)

    def queue(self):
        return self.group("share_group").run(self.handle_record, on_error="raise", retries=0, **self.options)

    def stream(self):
        app, visits = self.application()
        visits.map(self.handle).to("seen")
        app.run(**self.options)

    def sink(self):
        with Worker(self.cluster) as worker:
            self.stop = worker.leave
            worker.sink("desk", self.handle_all, [self.visits], errors_retry_timeout=0)
            worker.run(**self.options)


class TaskReader(Reader):
    """The same with asyncio."""

    async def handle_all(self, records):
        for record in records:
            await self.handle(record.value)

    async def loop(self, kind="consumer_group"):
        async with self.consumer(kind) as consumer:
            async for record in consumer:
                await self.handle(record.value)

    async def poll(self):
        async with self.consumer() as consumer:
            while True:
                await self.handle_all(await consumer.poll())

    async def queue_loop(self):
        await self.loop("share_group")

    async def stream(self):
        app, visits = self.application()
        visits.map(self.handle).to("seen")
        await self.cluster.run(app)

    async def ask_to_stop(self):
        if asyncio.iscoroutine(closing := self.stop()):
            await closing


def main(path, reader, ending, busy_after):
    """Print the finished numbers, and end this process once there are `busy_after` or all of them."""
    import os
    import signal

    from streamlog.client import active_runs

    active_runs.STOP_MS_MAX = 100
    cluster, finished, due = streamlog.open(path), [], threading.Event()
    end = due.set if ending == "exit" else lambda: os.kill(os.getpid(), signal.SIGTERM)

    def handle(visit):
        if len(finished) == int(busy_after):
            end()
            if ending == "exit":
                threading.Event().wait()
        finished.append(visit)
        print(visit.number, flush=True)
        if len(finished) == 10 == int(busy_after):
            end()

    work = getattr(Reader(cluster, declare(cluster), handle), reader)
    if ending == "exit":
        threading.Thread(target=work, daemon=True).start()
        due.wait()
    else:
        if ending == "sigterm_handler":
            signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        with cluster:
            work()


if __name__ == "__main__":
    main(*sys.argv[1:])
