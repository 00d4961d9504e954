"""A share group for the simulation workload, with a producer, a scheduler, explicit consumers and `run`.

A job's value is `<source>.<number>=<failures>`, where `failures` is the number of attempts that fail. While
faults are active, consumers also reject jobs, outlast their locks and close without acknowledging.
"""

from datetime import UTC
from typing import Any, Final
lazy import random

from streamlog.client.queues.share_group import schedule_untraced
from streamlog.client.services.internals import internal_producer
from streamlog.dates import datetime
from streamlog.errors import InvalidRecordStateError, StreamlogError
from streamlog.testing.queue_checkers import JobsFinishOnce, ScheduledOnce
from streamlog.testing.records import read_records
from streamlog.testing.simulation import report_violation
lazy from streamlog.client.queues.job import Job
lazy from streamlog.testing.fuzz.workload import Workload

JOBS: Final = "jobs"
DEAD_LETTERS: Final = "jobs.dead"
PARTITIONS: Final = 2
DELIVERY_LIMIT: Final = 4
LOCK_SECONDS: Final = 3
WORKERS: Final = frozenset({"job-consumer-0", "job-consumer-1", "job-runner-0"})
EVENTS: Final = ("accepted jobs", "retried jobs", "dead jobs", "scheduled jobs", "late acknowledgements")


class JobQueue:
    """The share group of one run, and its clients."""

    def __init__(self, workload: Workload, topic_config: dict[str, Any]) -> None:
        self._workload, self._simulation, self._counts = workload, workload.simulation, workload.counts
        self._jobs: JobsFinishOnce = workload.checks[JobsFinishOnce]
        self._schedule: ScheduledOnce = workload.checks[ScheduledOnce]
        workload.cluster.create_topic(JOBS, PARTITIONS, workload.options.replication_factor, topic_config)
        self._group = workload.cluster.share_group(
            "queue",
            [JOBS],
            delivery_count_limit=DELIVERY_LIMIT,
            dead_letters=DEAD_LETTERS,
            record_lock_duration_ms=LOCK_SECONDS * 1_000,
            default_api_timeout_ms=workload.options.delivery_timeout_ms,
        )
        self._created = self._wall_ms = self._latest_wall_ms = 0
        self._simulation.checks.append(self._watch_clock)

    def spawn_writers(self) -> list[Any]:
        """Start the clients that run until the faults end."""
        spawn = self._workload._spawn
        return [spawn("job-producer", 0, self._produce), spawn("job-scheduler", 0, self._schedule_jobs)]

    def spawn_workers(self) -> list[Any]:
        """Start the clients that run until the workload ends."""
        spawn = self._workload._spawn
        consumers = [spawn("job-consumer", number, self._consume) for number in range(2)]
        return [*consumers, spawn("job-runner", 0, self._run)]

    def _watch_clock(self) -> None:
        wall_ms = self._simulation.clock.wall_ms()
        if wall_ms < self._wall_ms:
            self._schedule.on_clock_set_back(self._wall_ms, wall_ms)
        self._wall_ms, self._latest_wall_ms = wall_ms, max(wall_ms, self._latest_wall_ms)
        if self._workload.faults_ended:  # undo the jumps, or delayed jobs would wait for hours
            self._simulation.jump_wall_clock(self._latest_wall_ms - wall_ms)

    # -- writers ---------------------------------------------------------------------------------------------

    def _new_job(self, rng: random.Random, source: bytes) -> bytes:
        self._created += 1
        return b"%b.%d=%d" % (source, self._created, rng.choice((0, 0, 0, 0, 1, 2, DELIVERY_LIMIT)))

    def _produce(self, rng: random.Random) -> None:
        workload = self._workload
        producer = internal_producer(workload.cluster)
        while not workload.faults_ended:
            for _ in range(rng.choice((1, 1, 2, 8))):
                job = self._new_job(rng, b"sent")
                workload._attempt(f"send {job!r}", producer.send, JOBS, job, key=job)
            workload._attempt("flush", producer.flush)
            self._simulation.sleep(rng.uniform(0.1, 3.0))
        workload._attempt("close", producer.close)

    def _schedule_jobs(self, rng: random.Random) -> None:
        while not self._workload.faults_ended:
            job, delay_ms = self._new_job(rng, b"scheduled"), rng.choice((0, 300, 2_000, 10_000))
            self._workload._attempt(f"schedule {job!r}", self._schedule_job, job, delay_ms)
            self._simulation.sleep(rng.uniform(0.1, 3.0))

    def _schedule_job(self, job: bytes, delay_ms: int) -> None:
        due_ms = self._simulation.clock.wall_ms() + delay_ms
        self._schedule.on_scheduling(job, due_ms)
        schedule_untraced(self._group, JOBS, job, job, at=datetime.fromtimestamp(due_ms / 1_000, UTC))
        self._schedule.on_scheduled(job)
        self._counts["scheduled jobs"] += 1

    # -- workers ---------------------------------------------------------------------------------------------

    def _misbehaves(self, rng: random.Random) -> bool:
        return not self._workload.faults_ended and rng.random() < 0.03

    def _succeeds(self, rng: random.Random, job: Job, requested_ms: int) -> bool:
        """Check a delivery, work on the job, and return whether the attempt succeeded."""
        self._simulation.note(
            f"got {job.value!r} at {job.partition}.{job.offset}, attempt {job.delivery_count}"
        )
        self._jobs.on_delivered(job.value, requested_ms)
        self._schedule.on_enqueued(job.value, self._simulation.clock.wall_ms())
        if job.delivery_count > DELIVERY_LIMIT:
            self._jobs.fail(f"{job.value!r} was delivered {job.delivery_count} times")
        self._counts["retried jobs"] += job.delivery_count > 1
        self._simulation.sleep(LOCK_SECONDS + 1 if self._misbehaves(rng) else rng.choice((0, 0, 0.2)))
        return job.delivery_count > int(job.value.partition(b"=")[2])

    def _consume(self, rng: random.Random) -> None:
        workload = self._workload
        while not workload.is_finished:
            consumer = workload._attempt("join", self._group.consumer, acknowledgement_mode="explicit")
            if consumer is not None:
                self._poll_until_leaving(rng, consumer)
                workload._attempt("leave", consumer.close)
            self._simulation.sleep(0.5)

    def _poll_until_leaving(self, rng: random.Random, consumer: Any) -> None:
        workload = self._workload
        while not workload.is_finished:
            requested_ms = self._simulation.now_ms
            jobs = workload._attempt("poll", consumer.poll, 1.0, rng.choice((1, 3, 20)))
            if self._misbehaves(rng) or (jobs is None and rng.random() < 0.3):
                return
            for job in jobs or ():
                if self._succeeds(rng, job, requested_ms):
                    workload._attempt(f"accept {job.value!r}", self._accept, consumer, job)
                elif self._misbehaves(rng):
                    workload._attempt(f"reject {job.value!r}", consumer.acknowledge, job, "reject")
                else:
                    delay = rng.choice((None, 1.0))
                    workload._attempt(
                        f"release {job.value!r}", consumer.acknowledge, job, "release", delay=delay
                    )

    def _accept(self, consumer: Any, job: Job) -> None:
        try:
            consumer.acknowledge(job, "accept")
        except InvalidRecordStateError:
            self._counts["late acknowledgements"] += 1
            raise
        except StreamlogError:
            self._jobs.on_handled(job.value)
            raise
        self._jobs.on_accepted(job.value, self._simulation.now_ms)
        self._counts["accepted jobs"] += 1

    def _run(self, rng: random.Random) -> None:
        def handle(job: Job) -> None:
            if not self._succeeds(rng, job, started_ms):
                raise ValueError("the job failed")
            self._jobs.on_handled(job.value)

        def checked(job: Job) -> None:
            try:
                handle(job)
            except AssertionError as violation:  # `run` would retry the job
                report_violation(self._simulation, violation)

        while not self._workload.is_finished:
            started_ms = self._simulation.now_ms
            self._workload._attempt("run", self._group.run, checked, workers=2, backoff=0.3, stop_at_end=True)
            self._simulation.sleep(rng.uniform(0.2, 3.0))

    # -- verification ----------------------------------------------------------------------------------------

    def lag(self) -> str:
        """Describe the unfinished jobs, or return "" if there are none."""
        status = self._group.status()
        is_drained = not (status.waiting or status.running or status.delayed)
        return "" if is_drained or self._workload.without >= WORKERS else f"jobs are unfinished: {status}"

    def verify(self) -> None:
        """Compare what the clients observed with the topics."""
        if not self._workload.without >= WORKERS:
            jobs, letters = (read_records(self._workload.cluster, topic) for topic in (JOBS, DEAD_LETTERS))
            self._schedule.on_drained(jobs)
            self._jobs.on_drained(jobs, letters)
            self._counts["dead jobs"] += len(letters)
