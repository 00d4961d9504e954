"""The worker processes of `test_job_queue`: `python -m tests.acceptance.queue_worker ROLE PLACE MODE`.

All of them append their observations to one file, as lines of `<process id> <event> <job> <time>;`. A job's
value ends with the number of its attempts that fail.
"""

import itertools
import os
import random
import signal
import sys
import threading
import time
from pathlib import Path

import streamlog

JOBS, DEAD_LETTERS = "jobs", "jobs.dead"
DELIVERY_LIMIT = 4
LOCK_MS = 3_600_000
"""Longer than any test, so recovery cannot rely on expiry."""


def queue_of(cluster):
    cluster.create_topic(JOBS, 2, exist_ok=True)
    return cluster.share_group(
        "queue",
        [JOBS],
        delivery_count_limit=DELIVERY_LIMIT,
        dead_letters=DEAD_LETTERS,
        record_lock_duration_ms=LOCK_MS,
    )


def is_drained(group):
    status = group.status()
    return not (status.waiting or status.running or status.delayed)


class Worker:
    def __init__(self, cluster, notes):
        self.cluster, self.group, self.notes = cluster, queue_of(cluster), notes
        self.input_ended, self.drained = threading.Event(), threading.Event()
        threading.Thread(target=lambda: os.read(0, 1) or self.input_ended.set(), daemon=True).start()
        self.note("opened", b"-")

    def note(self, event, job, at=None):
        self.notes.write(b"\n%d %b %b %d;" % (os.getpid(), event.encode(), job, at or time.monotonic_ns()))

    # -- roles -----------------------------------------------------------------------------------------------

    def busy(self):
        """Send, schedule and handle jobs. When standard input ends, drain the queue."""
        threads = [threading.Thread(target=target, daemon=True) for target in (self.feed, self.consume)]
        for thread in threads:
            thread.start()
        self.group.run(self.handle, workers=2, backoff=0.01)
        for thread in threads:
            thread.join()

    def fragile(self):
        """Drain the queue, but die from the poison job."""

        def handle(job):
            self.note("delivered", job.value)
            time.sleep(0.01)  # the other workers start jobs meanwhile
            if job.value == b"poison":
                os.kill(os.getpid(), signal.SIGKILL)
            self.note("handled", job.value)

        self.group.run(handle, workers=4, stop_at_end=True)

    def slow(self):
        """Keep working on one job until standard input ends."""

        def handle(job):
            self.note("delivered", job.value)
            self.input_ended.wait()
            self.note("handled", job.value)

        self.group.run(handle, stop_at_end=True)

    def idle(self):
        self.input_ended.wait()

    # -- the threads of a busy worker ------------------------------------------------------------------------

    def feed(self):
        numbers = itertools.count()
        with self.cluster.producer() as producer:
            while not self.input_ended.wait(0.02):
                job = b"%d.%d=%d" % (os.getpid(), next(numbers), random.choice((0, 0, 0, 1, DELIVERY_LIMIT)))
                if random.random() < 0.5:
                    producer.send(JOBS, job, job).result()
                    self.note("sent", job)
                else:
                    delay_ms = random.choice((0, 50, 500, 2_000))
                    self.note("scheduling", job, time.time_ns() // 10**6 + delay_ms)
                    self.group.schedule(JOBS, job, job, delay=delay_ms / 1_000)
                    self.note("scheduled", job)
        while not is_drained(self.group):
            time.sleep(0.1)
        self.drained.set()
        self.group.stop()

    def handle(self, job):
        self.note("delivered", job.value)
        time.sleep(random.choice((0, 0, 0.02)))
        if job.delivery_count <= int(job.value.partition(b"=")[2]):
            raise ValueError("the job failed")
        self.note("handled", job.value)

    def consume(self):
        with self.group.consumer(acknowledgement_mode="explicit") as consumer:
            while not self.drained.is_set():
                for job in consumer.poll(0.1, 5):
                    try:
                        self.handle(job)
                    except ValueError:
                        consumer.acknowledge(job, "release")
                    else:
                        consumer.acknowledge(job, "accept")
                        self.note("accepted", job.value)


def main(role, place, mode):
    threading.excepthook = lambda failure: sys.excepthook(*failure[:3]) or os._exit(1)
    with (
        open(Path(place, "notes"), "ab", buffering=0) as notes,
        streamlog.open(Path(place, "data"), shared=mode == "shared") as cluster,
    ):
        getattr(Worker(cluster, notes), role)()


if __name__ == "__main__":
    main(*sys.argv[1:])
