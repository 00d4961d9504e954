"""`streamlog demo cluster`: run three brokers in this process, inject faults and verify the result.

    traffic: 3 producers, acks=all --> orders (6 partitions, 3 replicas, min.insync.replicas=2)
             --> a group of 2 consumers
    events:  a leader crashes | a network partition, then healed | the controller pauses | a broker joins
    checks:  each acknowledged record is at its offset, in order and delivered; all replicas are identical

Ctrl-C stops the demo between two steps: it removes the faults, stops the threads and closes the cluster.
"""

import argparse
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Executor
from functools import partial
from typing import Any, Final

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.cli.arguments import DIRECTORY_DEFAULT, Commands, add_command
from streamlog.cli.demo.log_demo import narrator, out_of_order, print_verdict
from streamlog.cli.failures import DAMAGED, CommandError
from streamlog.cli.interrupts import Interrupts
from streamlog.cli.opening import require_new
from streamlog.cli.terminal import Terminal
from streamlog.client.services.internals import end_faults, internal_producer
from streamlog.cluster.replica_logs import checksums, replica_logs
from streamlog.errors import PreferredLeaderNotAvailableError, StreamlogError
from streamlog.errors.wording import plural
from streamlog.runtime import thread_pool
lazy from streamlog.client.cluster.cluster import Cluster

DESCRIPTION: Final = """\
Three brokers run in this process. Producers write to a topic with three replicas (acks=all) and a consumer
group reads it, while a leader crashes, the network is partitioned and healed, the controller freezes, and a
partition is moved to a new broker. The demo then verifies that every acknowledged record is stored at its
offset and was delivered in order per key, and that all replicas are identical.

  streamlog demo cluster
  streamlog demo cluster --dir demo-cluster     run on disk and keep the data directory

The demo takes about fifteen seconds, or five with --fast. It uses a broker session timeout of 1 s; the
default in Kafka and streamlog is 9 s."""

TOPIC: Final = "orders"
GROUP: Final = "billing"
PARTITIONS: Final = 6
BROKERS: Final = 3
KEYS: Final = 8
"""The number of customers (keys) per producer."""
BURST: Final = 24
TICK_MS: Final = 25
SESSION_MS: Final = 1_000
CLUSTER: Final = {
    "broker_session_timeout_ms": SESSION_MS,
    "broker_heartbeat_interval_ms": 250,
    "replica_lag_time_max_ms": 1_500,
    "offsets_topic_num_partitions": 3,
}
WAIT_MS: Final = 20_000
"""The timeout for recovery. An election takes one session timeout, and other steps take milliseconds."""
HOLD_MS: Final = 1_500
HOLD_FAST_MS: Final = 150

type Position = tuple[int, int]
type PositionedRecord = tuple[Position, tuple[bytes, int]]
"""A record's partition and offset, its key, and its number in the order in which its producer sent it."""


def add_parser(commands: Commands) -> None:
    """Add `demo cluster`."""
    parser = add_command(
        commands,
        "demo cluster",
        run,
        "run a failover demo: broker crash, network partition, reassignment",
        DESCRIPTION,
    )
    parser.add_argument("--fast", action="store_true", help="shorten the pauses between steps")


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    kept_dir = None if arguments.dir is DIRECTORY_DEFAULT else str(arguments.dir)
    if kept_dir is not None:
        require_new(kept_dir, "memory")
    where, sync = (":memory:", "off") if kept_dir is None else (kept_dir, "full")
    with (
        Interrupts() as interrupts,
        streamlog.open(where, brokers=BROKERS, sync=sync, config=CLUSTER) as cluster,
        thread_pool("streamlog-demo", 5) as threads,
    ):
        demo = Demo(cluster, narrator(terminal), interrupts, HOLD_FAST_MS if arguments.fast else HOLD_MS)
        result = demo.run_scenarios(threads)
    rows = [
        ("records acknowledged", result["acked"], ""),
        ("found at their offsets", result["found"], "none lost in any of the failures"),
        ("duplicates in the log", result["written_again"], "from retries after a lost acknowledgement"),
        ("delivered to the group", result["delivered"], "at least once"),
        ("keys in order", result["in_order"], f"of {result['keys']}, in the log and as delivered"),
        ("identical replicas", result["alike"], f"of {result['replicas']}, byte for byte"),
        ("consumer group lag", result["lag"], "all offsets are committed"),
    ]
    summary = "no acknowledged record was lost, every key stayed in order, and all replicas are identical"
    facts = result | {"elapsed_ms": demo.now_ms, "directory": kept_dir, "events": demo.events}
    return print_verdict(
        terminal, rows, facts, summary, f"topics describe --dir {kept_dir}; streamlog verify --dir {kept_dir}"
    )


class Demo:
    """One run of the demo: generates traffic, injects faults and reports the results."""

    def __init__(
        self, cluster: Cluster, narrate: Callable[[str], None], interrupts: Interrupts, hold_ms: int
    ) -> None:
        self._cluster, self._print, self._interrupts, self._hold_ms = cluster, narrate, interrupts, hold_ms
        self._brokers = brokers_of(cluster)
        self._runtime = self._brokers.runtime
        self._started_ms = self._runtime.clock.monotonic_ms()
        self._topic = cluster.create_topic(TOPIC, PARTITIONS, BROKERS, {"min.insync.replicas": 2})
        self._group = cluster.consumer_group(GROUP, [TOPIC])
        self._is_producing = True
        self._gap_ms = 0
        self._acked: list[PositionedRecord] = []
        self._delivered: list[PositionedRecord] = []
        self._tasks: list[Any] = []
        self.events: list[dict[str, Any]] = []

    @property
    def now_ms(self) -> int:
        """The time since the demo started."""
        return self._runtime.clock.monotonic_ms() - self._started_ms

    def run_scenarios(self, threads: Executor) -> dict[str, Any]:
        """Run the scenarios and verify the result. Raise KeyboardInterrupt or Terminated on a signal."""
        self._announce(
            f"{BROKERS} brokers run in this process. Topic {TOPIC!r} has {PARTITIONS} partitions, replication factor "
            f"{BROKERS} and min.insync.replicas=2."
            f"\nThree producers write with acks=all, and two consumers in group {GROUP!r} read."
        )
        try:
            producers = [threads.submit(self._produce, number) for number in range(3)]
            read = partial(
                self._group.run, lambda record: self._delivered.append(positioned(record)), workers=2
            )
            self._tasks = [*producers, threads.submit(read)]
            self._wait_until(lambda: bool(self._acked), "the first acknowledgement")
            self._hold()
            for scenario in (self._crash, self._partition_network, self._pause, self._move):
                scenario()
                self._end_scenario()
            self._is_producing = False
            self._wait_until(
                lambda: all(producer.done() for producer in producers), "the last acknowledgement"
            )
            self._wait_until(lambda: self._lag() == 0, "the group to read the remaining records")
            self._wait_until(self._are_caught_up, "all replicas to reach the same end offset")
        finally:
            end_faults(self._cluster)
            self._is_producing = False
            waiter = self._runtime.waiter()
            while not all(task.done() for task in self._tasks):
                self._group.stop()  # repeated, because a `group.run` that is just starting would miss it
                waiter.wait(20)
        for task in self._tasks:
            task.result()
        self._announce(
            "The producers have stopped. Verifying: comparing acknowledgements, log, deliveries and replicas."
        )
        with self._cluster.consumer(stop_at_end=True) as consumer:
            consumer.assign([(TOPIC, number) for number in range(PARTITIONS)])
            stored = [positioned(record) for record in consumer]
        sums = {number: checksums(self._brokers, TOPIC, number) for number in range(PARTITIONS)}
        return verify(self._acked, stored, self._delivered, self._lag(), sums)

    # -- traffic ---------------------------------------------------------------------------------------------

    def _produce(self, producer_number: int) -> None:
        waiter, sent, acked_ms = self._runtime.waiter(), 0, self.now_ms
        with internal_producer(
            self._cluster, acks="all", request_timeout_ms=1_000, delivery_timeout_ms=30_000
        ) as producer:
            while self._is_producing:
                burst = [
                    (b"customer-%d-%d" % (producer_number, n % KEYS), n) for n in range(sent, sent + BURST)
                ]
                futures = [producer.send(TOPIC, b"%d" % number, key) for key, number in burst]
                sent += BURST
                producer.flush()
                found = [future.result(0) for future in futures]
                positions = [(record.partition, record.offset) for record in found]
                self._acked += zip(positions, burst, strict=True)
                self._gap_ms, acked_ms = max(self._gap_ms, self.now_ms - acked_ms), self.now_ms
                waiter.wait(TICK_MS)

    def _lag(self) -> int:
        return sum(self._group.lag().values())

    # -- scenarios -------------------------------------------------------------------------------------------

    def _crash(self) -> None:
        broker, led = self._leader_of(0)
        self._announce(
            f"CRASH. Broker {broker.id}, the leader of {plural(len(led), 'partition')}, crashes under load."
        )
        broker.crash()
        self._await_new_leaders(broker, led, "  New leaders are elected: ")
        broker.start()
        self._wait_until(self._are_in_sync, "all replicas to be in sync")
        self._announce(f"  Broker {broker.id} restarts, catches up and is in sync again.")
        self._wait_until(self._elect_preferred, "the preferred leader election")
        self._announce("  Preferred leaders are elected: every partition has its original leader again.")

    def _partition_network(self) -> None:
        broker, led = self._leader_of(1)
        others = {broker.id for broker in self._cluster.brokers} - {broker.id}
        self._announce(
            f"CUT. A network partition isolates broker {broker.id} from brokers {_listed(others)}.\n"
            f"  It still acts as the leader of {plural(len(led), 'partition')} but cannot replicate, so it "
            "acknowledges no writes."
        )
        self._cluster.network.partition({broker.id}, others)
        self._await_new_leaders(broker, led, f"  It is fenced after the {SESSION_MS} ms session timeout: ")
        self._cluster.network.heal()
        self._wait_until(self._are_in_sync, "all replicas to be in sync")
        self._announce(
            f"  The network heals. Broker {broker.id} truncates any unreplicated records and becomes a follower."
        )

    def _pause(self) -> None:
        broker = next(broker for broker in self._cluster.brokers if broker.is_controller)
        led = self._led_by(broker)
        self._announce(f"PAUSE. Broker {broker.id}, the controller, freezes as if it had received SIGSTOP.")
        broker.pause()
        self._wait_until(lambda: not broker.is_controller, "a new controller")
        controller = next(broker.id for broker in self._cluster.brokers if broker.is_controller)
        self._await_new_leaders(
            broker,
            led,
            f"  Its lease expires and broker {controller} becomes the controller.\n  New leaders are elected: ",
        )
        broker.resume()
        self._wait_until(self._are_in_sync, "all replicas to be in sync")
        self._announce(
            f"  Broker {broker.id} resumes, learns that it has been replaced and becomes a follower."
        )

    def _move(self) -> None:
        new = self._cluster.add_broker().id
        target = (new, *self._topic[0].replicas[1:])
        self._announce(
            f"MOVE. Broker {new} joins the cluster, and {TOPIC}-0 is reassigned to brokers {_listed(target)}."
        )
        self._cluster.reassign(TOPIC, {0: target})
        self._wait_until(
            lambda: self._topic[0].replicas == target and self._are_in_sync(), "the reassignment"
        )
        self._wait_until(self._elect_preferred, f"broker {new} to lead {TOPIC}-0")
        self._announce(
            f"  Broker {new} copies the whole log and becomes the leader. The old replica is deleted."
        )
        self._hold()

    def _await_new_leaders(self, broker: Any, led: list[int], text: str) -> None:
        """Wait until the broker's partitions have new leaders, and print them."""
        self._wait_until(
            lambda: not self._led_by(broker), f"new leaders for the partitions of broker {broker.id}"
        )
        changes = [f"broker {self._topic[number].leader} leads {TOPIC}-{number}" for number in led]
        self._announce(f"{text}{_listed(changes) or 'none needed, as it led no partitions'}.")
        self._hold()

    def _end_scenario(self) -> None:
        # A stall of the whole process can expire sessions after the scenario's own wait.
        self._wait_until(self._are_in_sync, "all replicas to be in sync")
        gap_ms, self._gap_ms = self._gap_ms, 0
        self.events[-1]["longest_gap_ms"] = gap_ms
        leaders = " ".join(str(partition.leader) for partition in self._topic)
        in_sync = " ".join(f"{len(partition.isr)}/{len(partition.replicas)}" for partition in self._topic)
        self._print(
            f"    leaders by partition: {leaders}; replicas in sync: {in_sync}\n"
            f"    {len(self._acked):,} records acknowledged, {len(self._delivered):,} read; longest time without an "
            f"acknowledgement: {gap_ms:,} ms"
        )

    def _announce(self, text: str) -> None:
        self.events.append({"ms": self.now_ms, "text": " ".join(text.split())})
        self._print(text)

    # -- querying and waiting --------------------------------------------------------------------------------

    def _leader_of(self, number: int) -> tuple[Any, list[int]]:
        """Return a partition's leader and all the partitions that it leads."""
        self._wait_until(
            lambda: all(partition.leader is not None for partition in self._topic),
            "a leader for every partition",
        )
        broker = self._cluster.brokers[self._topic[number].leader]
        return broker, self._led_by(broker)

    def _led_by(self, broker: Any) -> list[int]:
        """Return the partitions that the broker leads, plus those whose election is still in progress."""
        return [partition.number for partition in self._topic if partition.leader in (None, broker.id)]

    def _elect_preferred(self) -> bool:
        """Run a preferred leader election. Return whether every partition now has its preferred leader."""
        try:
            self._cluster.elect_leaders()
        except PreferredLeaderNotAvailableError:
            return False
        return all(partition.leader == partition.replicas[0] for partition in self._topic)

    def _are_in_sync(self) -> bool:
        return all(set(partition.isr) == set(partition.replicas) for partition in self._topic)

    def _are_caught_up(self) -> bool:
        """Return whether all replicas are in sync, with equal log end offsets and high watermarks."""
        for partition in self._topic:
            logs = replica_logs(self._brokers, TOPIC, partition.number)
            if len({end for log in logs for end in (log.log_end_offset, log.high_watermark)}) != 1:
                return False
        return self._are_in_sync()

    def _hold(self) -> None:
        """Let the traffic run for a while."""
        end_ms = self.now_ms + self._hold_ms
        self._wait_until(lambda: self.now_ms >= end_ms, "the pause to end")

    def _wait_until(self, done: Callable[[], bool], what: str) -> None:
        """Wait until `done()` is true, ignoring retriable errors."""
        deadline_ms, waiter = self.now_ms + WAIT_MS, self._runtime.waiter()
        while True:
            try:
                if done():
                    return
            except StreamlogError as error:
                if not error.retriable:
                    raise
            self._interrupts.raise_requested()
            for task in self._tasks:
                if task.done():
                    task.result()  # re-raises the task's exception
            if self.now_ms > deadline_ms:
                raise CommandError(
                    f"timed out after {WAIT_MS // 1000} s waiting for {what}", exit_code=DAMAGED
                )
            waiter.wait(20)


def positioned(record: Any) -> PositionedRecord:
    """Return a record's location, key and sequence number."""
    return (record.partition, record.offset), (record.key or b"", int(record.value or b"-1"))


def verify(
    acked: list[PositionedRecord],
    stored: list[PositionedRecord],
    delivered: list[PositionedRecord],
    lag: int,
    sums: Mapping[int, Mapping[int, str]],
) -> dict[str, Any]:
    """Compare acknowledgements, log, deliveries and replicas, and return the counts and any inconsistencies.

    `stored` holds all records of the topic, in offset order within each partition. `sums` holds the replicas'
    checksums, by partition and broker.
    """
    problems: list[str] = []
    log, positions = dict(stored), dict(delivered)
    lost = [(position, record) for position, record in acked if log.get(position) != record]
    missed = sum(position not in positions for position, _ in acked)
    if lost:
        (partition, offset), (key, number) = lost[0]
        problems.append(
            f"not found at the acknowledged offset: {plural(len(lost), 'record')}, such as record {number} of "
            f"{key.decode()} at {TOPIC}-{partition}@{offset}"
        )
    if missed:
        problems.append(f"never delivered to {GROUP!r}: {plural(missed, 'acknowledged record')}")
    disordered = out_of_order(record for _, record in stored) | out_of_order(
        record for _, record in delivered
    )
    problems += [f"records of {key.decode()} are out of order" for key in sorted(disordered)]
    differing = [number for number, of_brokers in sums.items() if len({*of_brokers.values()}) > 1]
    problems += [f"the replicas of {TOPIC}-{number} differ" for number in differing]
    problems += [
        f"{TOPIC}-{n} has {plural(len(replicas), 'replica')}"
        for n, replicas in sums.items()
        if len(replicas) != BROKERS
    ]
    if lag:
        problems.append(f"group {GROUP!r} has a lag of {plural(lag, 'record')}")
    keys = {key for _, (key, _) in acked}
    return {
        "holds": not problems,
        "acked": len(acked),
        "found": len(acked) - len(lost),
        "stored": len(log),
        "written_again": len(log) - len({*log.values()}),
        "delivered": len(acked) - missed,
        "keys": len(keys),
        "in_order": len(keys - disordered),
        "replicas": sum(map(len, sums.values())),
        "alike": sum(len(replicas) for number, replicas in sums.items() if number not in differing),
        "lag": lag,
        "contradictions": problems,
    }


def _listed(things: Iterable[object]) -> str:
    words = [str(thing) for thing in things]
    return " and ".join([", ".join(words[:-1]), words[-1]]) if len(words) > 1 else "".join(words)
