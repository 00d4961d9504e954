"""Job queues: share groups, huey on SQLite, litequeue and Redis Streams, with one and four worker processes.

    jobs_per_s     A backlog, divided by the time from starting the workers until the last acknowledgement.
    start_p50_us   The time from the call that enqueues a job until an idle worker's handler has it.

Every job must reach exactly one handler, which only records it, and the queue must be empty after the backlog.
"""

import multiprocessing
import random
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from multiprocessing.connection import Connection, wait
from typing import Any, Protocol

lazy from huey import SqliteHuey
lazy from huey.consumer import Worker

from benchmarks import baselines, common, stores
from benchmarks.harness import Cell, Contestant, Goal, Metrics, fresh_directory, in_modes
from benchmarks.payload import percentile

WORKERS = {"1_worker": 1, "4_workers": 4}
JOB_BYTES = 100
BATCH_JOBS = 500
"""The default of `max_poll_records`."""
BACKLOGS = {1: 1_000, BATCH_JOBS: 30_000}
"""The backlog for each batch size. litequeue sorts its backlog in every `pop`, so a longer one would slow it."""
DELAY_SAMPLES = 30
POLL_SECONDS = 0.001
TIMEOUT_SECONDS = 60
NAME = "jobs"

Handler = Callable[[Any], object]


class Queue(Protocol):
    """One process's connection to a queue."""

    def put(self, job: bytes) -> None:
        """Enqueue a job, and wait until it is stored."""

    def fill(self, jobs: list[bytes]) -> None:
        """Enqueue the backlog. This is not timed."""

    def work(self, handler: Handler, stop_at_end: bool) -> float:
        """Handle jobs, and return the time at which the last one was acknowledged."""

    def unfinished(self) -> int: ...


# ---------------------------------------------------------------- the queues


class ShareGroupQueue:
    def __init__(self, cell: Cell, batch: int) -> None:
        cluster = common.library().open(cell.directory / "streamlog", shared=True, sync=cell.sync)
        cluster.create_topic(NAME, 2, exist_ok=True)
        self.cluster, self.producer = cluster, cluster.producer()
        self.group = cluster.share_group(NAME, [NAME], max_poll_records=batch)

    def put(self, job: bytes) -> None:
        self.producer.send(NAME, job).result()

    def fill(self, jobs: list[bytes]) -> None:
        common.fill(self.cluster, [(None, job) for job in jobs], NAME)

    def work(self, handler: Handler, stop_at_end: bool) -> float:
        self.group.run(lambda job: handler(job.value), stop_at_end=stop_at_end)
        return time.monotonic()

    def unfinished(self) -> int:
        status = self.group.status()
        return status.waiting + status.running + status.delayed


class HueyQueue:
    """The worker loop of `huey_consumer`, without its scheduler, logging and result store."""

    def __init__(self, cell: Cell) -> None:
        self.huey = SqliteHuey(
            filename=str(cell.directory / "huey.db"), results=False, timeout=TIMEOUT_SECONDS
        )
        self.put = self.huey.task(name=NAME)(lambda job: self.handler(job))
        self.unfinished, self.sync = self.huey.pending_count, cell.sync
        set_synchronous(self.huey.storage.conn, cell.sync)

    def fill(self, jobs: list[bytes]) -> None:
        fill_sqlite(self, self.huey.storage.conn, jobs, self.sync)

    def work(self, handler: Handler, stop_at_end: bool) -> float:
        self.handler, finished = handler, 0.0
        worker = Worker(self.huey, threading.Event(), POLL_SECONDS, POLL_SECONDS, 1)
        while True:
            before = worker.task_count
            worker.loop()
            if worker.task_count > before:
                finished = time.monotonic()
            elif stop_at_end:
                return finished


class LiteQueue:
    def __init__(self, cell: Cell) -> None:
        import litequeue

        self.queue = litequeue.LiteQueue(cell.directory / "litequeue.db", timeout=TIMEOUT_SECONDS)
        self.unfinished, self.sync = self.queue.active_count, cell.sync
        set_synchronous(self.queue.conn, cell.sync)

    def put(self, job: bytes) -> None:
        self.queue.put(job.decode())

    def fill(self, jobs: list[bytes]) -> None:
        fill_sqlite(self, self.queue.conn, jobs, self.sync)

    def work(self, handler: Handler, stop_at_end: bool) -> float:
        finished = 0.0
        while True:
            while (message := self.queue.pop()) is not None:
                handler(message.data)
                self.queue.done(message.message_id, claim_id=message.claim_id)
                finished = time.monotonic()
            if stop_at_end:
                return finished
            time.sleep(POLL_SECONDS)


def set_synchronous(connection: Any, sync: stores.Sync) -> None:
    connection.execute(f"PRAGMA synchronous={stores.SQLITE_SYNCHRONOUS[sync]}")


def fill_sqlite(queue: Queue, connection: Any, jobs: list[bytes], sync: stores.Sync) -> None:
    """Commit each job, which grows the WAL to its full size, but sync only at the end."""
    set_synchronous(connection, "off")
    for job in jobs:
        queue.put(job)
    set_synchronous(connection, sync)
    connection.execute("PRAGMA wal_checkpoint(FULL)").fetchall()


class RedisQueue:
    """A consumer group. Like streamlog, it sends acknowledgements together with the next fetch."""

    def __init__(self, connect: Callable[[], Any], batch: int) -> None:
        self.client, self.batch = connect(), batch

    def put(self, job: bytes) -> None:
        self.client.xadd(NAME, {b"job": job})

    def fill(self, jobs: list[bytes]) -> None:
        script = "for _, job in ipairs(ARGV) do redis.call('XADD', KEYS[1], '*', 'job', job) end"
        self.client.eval(script, 1, NAME, *jobs)

    def work(self, handler: Handler, stop_at_end: bool) -> float:
        pipeline, member = self.client.pipeline(transaction=False), multiprocessing.current_process().name
        while True:
            pipeline.xreadgroup(NAME, member, {NAME: ">"}, self.batch, None if stop_at_end else 1_000)
            streams = pipeline.execute()[-1]
            if not streams and stop_at_end:
                return time.monotonic()
            for _, entries in streams:
                for _, fields in entries:
                    handler(fields[b"job"])
                pipeline.xack(NAME, NAME, *[entry_id for entry_id, _ in entries])

    def unfinished(self) -> int:
        [group] = self.client.xinfo_groups(NAME)
        return group["pending"] + group["lag"]


# ---------------------------------------------------------------- the contestants


def share_group(cell: Cell, batch: int, stack: ExitStack) -> Callable[[], Queue]:
    # Import what the workers need before they are forked.
    with common.library().open(cell.directory / "imports", shared=True, sync=cell.sync) as cluster:
        cluster.create_topic(NAME)
        common.fill(cluster, [(None, b"")], NAME)
        cluster.share_group(NAME, [NAME]).run(lambda job: None, stop_at_end=True)

    def connect() -> Queue:
        queue = ShareGroupQueue(cell, batch)
        stack.callback(queue.cluster.close)
        return queue

    return connect


def huey(cell: Cell, batch: int, stack: ExitStack) -> Callable[[], Queue]:
    baselines._module("huey", "huey")
    return partial(HueyQueue, cell)


def litequeue(cell: Cell, batch: int, stack: ExitStack) -> Callable[[], Queue]:
    baselines._module("litequeue", "litequeue")
    return partial(LiteQueue, cell)


def redis_streams(cell: Cell, batch: int, stack: ExitStack) -> Callable[[], Queue]:
    baselines._module("hiredis", "'redis[hiredis]'")
    connect = stack.enter_context(baselines.redis_server(cell.directory, cell.sync))
    connect().xgroup_create(NAME, NAME, "0", mkstream=True)
    return partial(RedisQueue, connect, batch)


# ---------------------------------------------------------------- the measurements


def work(connect: Callable[[], Queue], pipe: Connection) -> None:
    """Run a worker process: warm up, take part in the backlog, and then report the start of every job."""
    queue, handled = connect(), []
    pipe.send(queue.work(handled.append, stop_at_end=True))
    pipe.recv()
    pipe.send(queue.work(handled.append, stop_at_end=True))
    pipe.recv()
    pipe.send([int(job) for job in handled])
    queue.work(lambda job: pipe.send((time.monotonic(), int(job))), stop_at_end=False)


def start_worker(connect: Callable[[], Queue], stack: ExitStack) -> Connection:
    pipe, worker_end = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(target=work, args=(connect, worker_end))
    process.start()
    stack.callback(process.join)
    stack.callback(process.kill)
    worker_end.close()
    receive([stack.enter_context(pipe)])
    return pipe


def receive(pipes: list[Connection]) -> Any:
    for pipe in wait(pipes, TIMEOUT_SECONDS):
        return pipe.recv()
    raise RuntimeError(f"no worker responded within {TIMEOUT_SECONDS} s")


def next_step(pipes: list[Connection]) -> list[Any]:
    for pipe in pipes:
        pipe.send(None)
    return [receive([pipe]) for pipe in pipes]


def job_of(number: int) -> bytes:
    return b"%0*d" % (JOB_BYTES, number)


def backlog_rate(queue: Queue, pipes: list[Connection], count: int) -> float:
    queue.fill([job_of(number) for number in range(count)])
    started = time.monotonic()
    seconds = max(next_step(pipes)) - started
    unfinished = queue.unfinished()
    handled = sorted(number for numbers in next_step(pipes) for number in numbers)
    if unfinished or handled != list(range(count)):
        raise RuntimeError(
            f"{len(set(handled))} of {count} jobs were handled in {len(handled)} calls; {unfinished} are unfinished"
        )
    return count / seconds


def start_delays(queue: Queue, pipes: list[Connection], count: int) -> list[float]:
    delays, rng = [], random.Random(0)
    for number in range(count):
        time.sleep(rng.uniform(0.005, 0.010))  # Random pauses avoid a fixed phase with polling workers.
        enqueued = time.monotonic()
        queue.put(job_of(number))
        started, handled = receive(pipes)
        if handled != number:
            raise RuntimeError(f"job {handled} was started instead of job {number}")
        delays.append(started - enqueued)
    return delays


def measure(prepare: Callable[..., Callable[[], Queue]], batch: int, cell: Cell) -> Metrics:
    metrics = {}
    for label, workers in WORKERS.items():
        with fresh_directory(cell.directory) as directory, ExitStack() as stack:
            connect = prepare(replace(cell, directory=directory), batch, stack)
            pipes = [start_worker(connect, stack) for _ in range(workers)]
            queue = connect()
            metrics[f"{label}_jobs_per_s"] = backlog_rate(queue, pipes, cell.scaled(BACKLOGS[batch]))
            delays = start_delays(queue, pipes, cell.scaled(DELAY_SAMPLES))
            metrics[f"{label}_start_p50_us"] = percentile(delays, 50) * 1e6
    return metrics


BATCHED, SINGLE = "streamlog", "streamlog, max_poll_records=1"
REDIS_BATCHED, REDIS_SINGLE = f"Redis Streams, COUNT {BATCH_JOBS}", "Redis Streams, COUNT 1"
GOALS = [
    Goal(f"{label}_jobs_per_s", name, at_least=factor, of=peer)
    for name, redis in ((BATCHED, REDIS_BATCHED), (SINGLE, REDIS_SINGLE))
    for peer, factor in (("huey", 3), ("litequeue", 3), (redis, 1))
    for label in WORKERS
]
BENCHES = in_modes(
    "job queue",
    "queues",
    [
        Contestant(BATCHED, partial(measure, share_group, BATCH_JOBS)),
        Contestant(REDIS_BATCHED, partial(measure, redis_streams, BATCH_JOBS), stores.REDIS),
        Contestant(SINGLE, partial(measure, share_group, 1)),
        Contestant(REDIS_SINGLE, partial(measure, redis_streams, 1), stores.REDIS),
        Contestant("huey", partial(measure, huey, 1), stores.SQLITE),
        Contestant("litequeue", partial(measure, litequeue, 1), stores.SQLITE),
    ],
    {"full": GOALS, "normal": GOALS},
    ("full", "normal"),
    repeats_max=3,
    note=f"The first two rows acknowledge up to {BATCH_JOBS} jobs together, from a backlog of "
    f"{BACKLOGS[BATCH_JOBS]:,}. The others commit every job, from a backlog of {BACKLOGS[1]:,}. Enqueueing the "
    "backlog is not timed. streamlog's first worker owns the shared directory, and its time includes joining and "
    "leaving the group. huey deletes a job before it runs, so a crash loses the job. Idle workers of huey and "
    "litequeue poll every millisecond; huey's default is 0.1 to 10 s.",
)
