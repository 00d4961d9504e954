"""A random workload for a simulated cluster: clients, an administrator and faults, all from one seed.

    seed --> options --> cluster, producers, group members, a reader, a job queue, an administrator
         --> at least 60 virtual seconds with faults --> all faults end
         --> check: replicas converged, acknowledged records read in order, groups at lag 0

`run(seed)` raises a checker's error or SeedFailedError. Both carry the command that reproduces the run, and
its last events.

Not implemented: compacted user topics, clients in other processes.
"""

import random
from collections import Counter, defaultdict
from functools import partial
from typing import Any, Final
lazy from collections.abc import Callable

import msgspec

import streamlog
from streamlog.client.services.internals import internal_producer
from streamlog.errors import StreamlogError
from streamlog.testing.checkers import ElrKeepsLeavers, ImageInvariants
from streamlog.testing.checks import Checks
from streamlog.testing.fuzz.consumer_group import SimulatedMember
from streamlog.testing.fuzz.counters import Counters
from streamlog.testing.fuzz.faults import Adversary
from streamlog.testing.fuzz.job_queue import JobQueue
from streamlog.testing.fuzz.options import Options, deleting, draw
from streamlog.testing.fuzz.pipeline import Pipeline
from streamlog.testing.simulation import Simulation
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import Record

SECONDS_MIN: Final = 60.0
OPERATIONS_MIN: Final = 300
FAULTS_MIN: Final = 5
SETTLE_SECONDS_MAX: Final = 120.0
POLL_SECONDS: Final = 0.5
TRACE_LINES: Final = 60
PARTITIONS_MAX: Final = 6
BROKERS_MAX: Final = 5


class SeedFailedError(AssertionError):
    """A failure that no checker covers, such as no convergence or the loss of an acknowledged record."""


class Outcome(msgspec.Struct):
    """The statistics of a run, which `hunt` adds up."""

    seed: int
    digest: int
    operations: int
    virtual_seconds: float
    counts: Counter[str]


class Workload:
    """The run of one seed."""

    def __init__(
        self, seed: int, options: Options | None = None, without: frozenset[str] = frozenset()
    ) -> None:
        """Prepare a run that omits the clients and faults in `without` (see `shrinking`)."""
        self.seed = seed
        self.without = without
        self.options = options or draw(seed)
        self.simulation = Simulation(seed)
        self.counts: Counter[str] = Counter()
        self.operations = 0
        self.is_finished = False
        """Set when the cluster has converged, to stop the remaining clients."""
        self.is_administering = False
        """Set while a request of the administrator is in progress."""
        self.acked: dict[tuple[str, int], dict[int, bytes]] = defaultdict(dict)
        self.seen: dict[tuple[str, int], set[int]] = defaultdict(set)
        self.cluster: Cluster
        """The cluster, once the run has opened it."""
        self._members: list[SimulatedMember] = []
        self._queue: JobQueue | None = None
        self._counters: Counters | None = None
        self._deleters: list[Any] = []
        self.last_events: list[str] = []
        self.parts: list[str] = []
        """The names of the parts that can be omitted: the clients and, after a failed run, the faults."""
        self.checks: Checks

    # -- the run ---------------------------------------------------------------------------------------------

    def run(self) -> Outcome:
        """Run the workload.

        Raises InvariantViolatedError, SeedFailedError, SimulationStalledError, or an error from the library.
        """
        try:
            return self._run_cluster()
        finally:
            self.simulation.end_actors()  # crashed workers and failed runs leave actors running

    def _run_cluster(self) -> Outcome:
        options = self.options
        simulation = self.simulation
        runtime: Any = simulation
        with (
            deleting(*options.deletion),
            streamlog.open(
                ":memory:",
                brokers=options.brokers,
                sync=options.sync,
                runtime=runtime,
                **options.cluster,
            ) as cluster,
        ):
            self.cluster = cluster
            self.checks = Checks(simulation, cluster)
            try:
                self._run()
            except BaseException:
                self.last_events = [line for line in simulation.trace if not line.endswith(": runs")]
                self.parts += [
                    f"fault-{number}" for number in range(self.adversary.faults if self.parts else 0)
                ]
                raise
            finally:
                self.is_finished = True
                simulation.checks.clear()
        image = self.checks[ImageInvariants]
        self.counts.update(
            {
                "elections": image.elections,
                "elections from the ELR": self.checks[ElrKeepsLeavers].elections,
                "ISR shrinks": image.isr_shrinks,
                "ISR expands": image.isr_expands,
                "truncations": sum(b.replication.truncations for b in self.checks.brokers if b.replication),
            }
        )
        return Outcome(self.seed, simulation.digest, self.operations, simulation.now_ms / 1_000, self.counts)

    def _run(self) -> None:
        options, cluster, simulation = self.options, self.cluster, self.simulation
        topic_config = {"min.insync.replicas": options.min_insync_replicas}
        cluster.create_topic("orders", options.partitions, options.replication_factor, topic_config)
        topics = ["orders"]
        if options.loose_topic:
            cluster.create_topic("loose", 1, 2, {"unclean.leader.election.enable": True})
            topics.append("loose")
        self.adversary = Adversary(self)
        self.pipeline = Pipeline(self)
        self.pipeline.create(topic_config)
        writers, tasks = [], []
        for number, acks in enumerate(options.acks):
            topic = topics[number % len(topics)] if acks != "all" else "orders"
            writers.append(
                self._spawn("producer", number, partial(self._produce, number=number, topic=topic, acks=acks))
            )
        for number in range(2):
            tasks.append(self._spawn("member", number, self._consume_in_group))
        for number, instance_id in enumerate((None, None, "static") if options.consumer_protocol else ()):
            tasks.append(self._spawn("heartbeats", number, partial(self._heartbeat, instance_id=instance_id)))
        tasks.append(self._spawn("reader", 0, self._read))
        tasks += self.pipeline.spawn()
        if options.job_queue:
            self._queue = JobQueue(self, topic_config)
            writers += self._queue.spawn_writers()
            tasks += self._queue.spawn_workers()
        if options.event_store:
            self._counters = Counters(self, topic_config)
            writers += self._counters.spawn_writers()
        administrator = self._spawn("administrator", 0, self._administer)
        while (
            simulation.now_ms < SECONDS_MIN * 1_000
            or (self.operations < OPERATIONS_MIN and not self.without)
            or self.adversary.faults < FAULTS_MIN
        ):
            self.adversary.act()
            simulation.sleep(self.adversary.rng.uniform(0.2, 4.0))
        self.adversary.end_all()
        self.faults_ended = True
        for task in (*writers, administrator):
            task.result()
        for task in self._deleters:  # the administrator has stopped, so the list is final
            task.result()
        self._settle()
        self.is_finished = True
        for task in tasks:
            task.result()
        self._verify()

    faults_ended = False
    """Set when the faults have ended, to stop the producers and the administrator."""

    def _spawn(self, role: str, number: int, run: Callable[[random.Random], None]) -> Any:
        rng = random.Random(f"{role} {number} of {self.seed}")
        name = f"{role}-{number}"

        def actor() -> None:
            if name not in self.without:
                run(rng)

        if role != "deleter":
            self.parts.append(name)
        actor.__name__ = name
        return self.simulation.spawn(actor)

    def _attempt(self, what: str, call: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Run a client operation. A StreamlogError is expected under faults, so it is only recorded."""
        self.operations += 1
        try:
            result = call(*arguments, **options)
        except StreamlogError as error:
            self.counts["failed operations"] += 1
            self.simulation.note(f"{what}: {type(error).__name__}: {str(error)[:200]}")
            return None
        self.simulation.note(f"{what}: {_brief(result)}")
        return result

    # -- clients ---------------------------------------------------------------------------------------------

    def _produce(self, rng: random.Random, number: int, topic: str, acks: Any) -> None:
        options, simulation = self.options, self.simulation
        sent = 0
        last: dict[int, int] = {}
        with internal_producer(
            self.cluster,
            acks=acks,
            linger_ms=rng.choice((0, 5, 50)),
            request_timeout_ms=options.request_timeout_ms,
            delivery_timeout_ms=options.delivery_timeout_ms,
            retry_backoff_ms=50,
        ) as producer:
            while not self.faults_ended:
                count = rng.choice((1, 1, 1, 2, 5, 20))
                futures = []
                for _ in range(count):
                    # Only idempotent producers give the guarantees that `EachOnceInOrder` checks.
                    value = b"%d-%d" % (number, sent) if acks == "all" else b"loose-%d-%d" % (number, sent)
                    sent += 1
                    future = self._attempt(
                        f"send {value.decode()}", producer.send, topic, value, key=b"%d" % (sent % 5)
                    )
                    if future is not None:
                        futures.append((value, future))
                for value, future in futures:
                    metadata = self._attempt(f"result {value.decode()}", future.result, 60)
                    if metadata is not None and acks == "all" and metadata.offset >= 0:
                        self._on_acked(topic, metadata, value, last)
                simulation.sleep(rng.choice((0.05, 0.5, 1.0, 3.0)))

    def _on_acked(self, topic: str, metadata: Any, value: bytes, last: dict[int, int]) -> None:
        self.counts["acked records"] += 1
        self.checks.acked(topic, metadata.partition, metadata.offset, value)
        self.acked[topic, metadata.partition][metadata.offset] = value
        if metadata.offset <= last.get(metadata.partition, -1):
            raise SeedFailedError(
                f"{value!r} was acknowledged at {topic}-{metadata.partition} offset {metadata.offset}, "
                f"but an earlier record was acknowledged at offset {last[metadata.partition]}"
            )
        last[metadata.partition] = metadata.offset

    def _is_done(self) -> bool:
        """Return `is_finished`. mypy does not know that another actor can change it inside a loop."""
        return self.is_finished

    def _consume_in_group(self, rng: random.Random) -> None:
        group = self.cluster.consumer_group(
            "group",
            ["orders"],
            session_timeout_ms=self.options.session_timeout_ms,
            auto_offset_reset="earliest",
            isolation_level="read_uncommitted",  # the checks compare what it reads with the whole log
        )
        while not self.is_finished:
            consumer: Any = self._attempt("join", group.consumer)
            if consumer is None:
                self.simulation.sleep(0.5)
                continue
            self.checks.joined(consumer)
            try:
                for _ in range(rng.randint(5, 60)):
                    records: Any = self._attempt("poll", consumer.poll, rng.choice((0.3, 1.0, 3.0)))
                    if records:
                        self._on_read(records)
                        for record in records:
                            self.seen[record.topic, record.partition].add(record.offset)
                        self._attempt("commit", consumer.commit)
                    elif records is None:
                        self.simulation.sleep(0.1)
                    if self._is_done():
                        break
            finally:
                self._attempt("leave", consumer.close)
                self.checks.left(consumer)

    def _heartbeat(self, rng: random.Random, instance_id: str | None) -> None:
        member = SimulatedMember(self.cluster, self.checks, instance_id)
        self._members.append(member)
        while not self.is_finished:
            before = member.owned
            member.step(rng, is_faulty=not self.faults_ended)
            self.counts["consumer protocol reassignments"] += member.owned != before

    def _on_read(self, records: list[Record]) -> None:
        self.counts["records read"] += len(records)
        self.checks.read(records)

    def _read(self, rng: random.Random) -> None:
        """Read random partitions without a group, and query end offsets and committed offsets."""
        consumer = self.cluster.consumer(default_api_timeout_ms=5_000, isolation_level="read_uncommitted")
        while not self.is_finished:
            topic = self.cluster.topic("orders")
            number = rng.randrange(len(topic))
            kind = rng.randrange(4)
            if kind == 0:
                end = self._attempt("end", consumer.end_offsets, [("orders", number)])
                if end:
                    self.checks.end_offset_reported("orders", number, next(iter(end.values())))
                for group_id in ("group", "pipeline"):
                    offsets = self._attempt("offsets", self.cluster.consumer_group(group_id).offsets)
                    self.checks.committed(group_id, offsets or {})
            elif kind == 1:
                records = self._attempt("read", topic[number].read, 0, 1_000)
                if records:
                    self._on_read(records)
            else:
                self._attempt("assign", consumer.assign, [("orders", number)])
                self._attempt("seek", consumer.seek_to_beginning)
                for _ in range(rng.randint(1, 5)):
                    records = self._attempt("poll", consumer.poll, 0.3)
                    if records:
                        self._on_read(records)
            self.simulation.sleep(rng.uniform(0.3, 4.0))
        consumer.close()

    # -- the administrator -----------------------------------------------------------------------------------

    def _administer(self, rng: random.Random) -> None:
        actions = (
            self._create, self._add_partitions, self._delete_records, self._alter, self._reassign, self._reassign,
            self._add_broker, self._elect, self._elect,
        )  # fmt: skip
        while not self.faults_ended:
            self.simulation.sleep(rng.uniform(0.5, 5.0))
            if not self.faults_ended and not self.adversary.is_losing_data:
                self.is_administering = True
                rng.choice(actions)(rng)
                self.is_administering = False

    def _create(self, rng: random.Random) -> None:
        name = f"made-{self.operations}"
        factor = rng.randint(1, min(3, len(self.cluster.brokers)))
        if len(self.cluster.topics) < 6:
            self._attempt(f"create {name}", self.cluster.create_topic, name, 1, factor)

    def _add_partitions(self, rng: random.Random) -> None:
        topic = self.cluster.topic("orders")
        if len(topic) < PARTITIONS_MAX:
            self._attempt("add a partition", topic.add_partitions, len(topic) + 1)

    def _delete_records(self, rng: random.Random) -> None:
        partition = self._random_partition(rng)
        end = self._attempt("high watermark", getattr, partition, "high_watermark")
        if end:
            before = rng.randint(0, end)
            self.checks.deleting("orders", partition.number, before)

            def delete(_: random.Random) -> None:
                self._attempt(f"delete below {before}", partition.delete_records, before)

            # Deletion waits for the followers, so it runs in its own actor.
            self._deleters.append(self._spawn("deleter", self.operations, delete))

    def _random_partition(self, rng: random.Random) -> Any:
        topic = self.cluster.topic("orders")
        return topic[rng.randrange(len(topic))]

    def _alter(self, rng: random.Random) -> None:
        wanted = {"min.insync.replicas": rng.randint(1, self.options.replication_factor)}
        self._attempt(f"alter {wanted}", self.cluster.topic("orders").alter_config, wanted)

    def _reassign(self, rng: random.Random) -> None:
        ids = [broker.id for broker in self.cluster.brokers]
        wanted = {
            self._random_partition(rng).number: rng.sample(ids, self.options.replication_factor),
        }
        self._attempt(f"reassign {wanted}", self.cluster.reassign, "orders", wanted)

    def _add_broker(self, rng: random.Random) -> None:
        if len(self.cluster.brokers) < BROKERS_MAX and rng.random() < 0.5:
            self._attempt("add a broker", self.cluster.add_broker)

    def _elect(self, rng: random.Random) -> None:
        self._attempt("elect", self.cluster.elect_leaders, "orders")

    # -- final checks ----------------------------------------------------------------------------------------

    def _settle(self) -> None:
        """Wait for the cluster to recover on its own after all faults have ended."""
        simulation = self.simulation
        deadline_ms = simulation.now_ms + round(SETTLE_SECONDS_MAX * 1_000)
        group = self.cluster.consumer_group("group")
        while True:
            simulation.sleep(POLL_SECONDS)
            problems = self.checks.unconverged()
            if not problems:
                try:
                    is_read = not {"member-0", "member-1"} <= self.without
                    lag = {str(tp): count for tp, count in group.lag().items() if count and is_read}
                    problems = [f"the group lags: {lag}"] if lag else []
                    problems += [pipeline_lag] if (pipeline_lag := self.pipeline.lag()) else []
                    problems += [jobs] if self._queue and (jobs := self._queue.lag()) else []
                except StreamlogError as error:
                    problems = [f"cannot read the group's lag: {error!r}"]
            owned = sorted(partition.number for member in self._members for partition in member.owned)
            if self._members and owned != list(range(len(self.cluster.topic("orders")))):
                problems.append(f"the members of the consumer protocol own the partitions {owned}")
            if not problems:
                return
            if simulation.now_ms > deadline_ms:
                self.pipeline.check_ended()
                raise SeedFailedError(
                    f"the cluster had not converged {SETTLE_SECONDS_MAX:g} s after the last fault: "
                    + "; ".join(problems)
                )

    def _verify(self) -> None:
        """Check that each acknowledged record is at its offset, was read by the group and was copied once."""
        self.pipeline.verify()
        if self._queue is not None:
            self._queue.verify()
        if self._counters is not None:
            self._counters.verify()
        for (topic, number), acked in sorted(self.acked.items()):
            partition = self.cluster.topic(topic)[number]
            start = partition.log_start_offset
            read = partition.read(0, 1_000_000, isolation_level="read_uncommitted")
            self._on_read(read)
            records = {record.offset: record.value for record in read}
            seen = self.seen[topic, number]
            deleted_below = self.checks.logs[self.cluster.topic(topic).topic_id, number].deleted_below
            for offset, value in sorted(acked.items()):
                if offset >= start and records.get(offset) != value:
                    raise SeedFailedError(
                        f"{value!r} was acknowledged at {topic}-{number} offset {offset}, "
                        f"but the log has {records.get(offset)!r}"
                    )
                if offset >= deleted_below and offset not in seen and not self.without:
                    raise SeedFailedError(
                        f"the group never received {value!r} at {topic}-{number} offset {offset}"
                    )


def _brief(result: object) -> str:
    if isinstance(result, list):
        return f"{len(result)} records"
    return repr(result)[:100] if isinstance(result, (int, str, dict, tuple)) else ""


def run(seed: int, options: Options | None = None, without: frozenset[str] = frozenset()) -> Outcome:
    """Run a seed, omitting the clients and faults in `without`.

    Any exception gets two attributes. `trace` has the command that reproduces the run, its faults and its
    last events. `parts` lists the clients and faults that could be omitted.
    """
    workload = Workload(seed, options, without)
    try:
        return workload.run()
    except Exception as error:
        faults = [line for line in workload.last_events[:-TRACE_LINES] if "FAULT" in line]
        lines = [*faults, *workload.last_events[-TRACE_LINES:]]
        left_out = f" --without {','.join(sorted(without))}" if without else ""
        text = (
            f"seed {seed} failed at {workload.simulation.now_ms} ms; reproduce it with\n"
            f"    python -m streamlog.testing.hunt --seeds {seed}{left_out}\n{workload.options}\n"
            + "\n".join(lines)
        )
        error.trace = text  # type: ignore[attr-defined]
        error.parts = workload.parts  # type: ignore[attr-defined]
        raise
