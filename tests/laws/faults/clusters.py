"""The cluster, topics and clients that a scenario uses, whichever brokers and client library are behind them.

Each record is one letter, and brokers are reported by their names. A call that can fail returns "ok" or the name
of Kafka's error code. `network_clients.py` and `own_clients.py` implement the abstract methods.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from contextlib import ExitStack
from itertools import count
from typing import NamedTuple

from tests.laws.faults.brokers import BROKERS, NAMES, Brokers

PROBES = "probes"
"""A topic whose partition N has only broker N, and so has a leader exactly while the controller trusts that broker."""
GROUPS = "__consumer_offsets"
TRANSACTIONS = "__transaction_state"
REPAIRS = {"crash": "start", "stop": "start", "pause": "resume", "isolate": "heal"}


def names(brokers: Iterable[int]) -> str:
    return "".join(NAMES[broker] for broker in brokers)


def sorted_names(brokers: Iterable[int]) -> str:
    return "".join(sorted(names(brokers)))


def others(broker: int) -> list[int]:
    return [other for other in BROKERS if other != broker]


class PartitionView(NamedTuple):
    leader: int | None
    replicas: tuple[int, ...]
    isr: frozenset[int]
    leader_epoch: int

    def __str__(self) -> str:
        leader = "no leader" if self.leader is None else f"leader {NAMES[self.leader]}"
        return f"{leader}, ISR {sorted_names(self.isr) or 'empty'}"


class Cluster(ABC):
    """Three brokers and a client library. A fault returns when all running brokers know of it."""

    def __init__(self, brokers: Brokers) -> None:
        self.brokers = brokers
        self.clients = ExitStack()
        self.topic_names: list[str] = []
        self._faults: dict[int, str] = {}
        self._numbers = count()

    @property
    def running(self) -> list[int]:
        return [broker for broker in BROKERS if broker not in self._faults]

    def crash(self, *brokers: int, wait: bool = True) -> None:
        """Crash brokers. Their sessions are skipped where that is possible, even without `wait`."""
        self._apply("crash", brokers, wait)
        if not wait:
            self.brokers.skip(self.brokers.session_seconds + 1)

    def crash_unnoticed(self, broker: int) -> None:
        """Crash a broker, and return while its session is still valid."""
        self._apply("crash", [broker], wait=False)

    def isolate(self, broker: int) -> None:
        """Cut a broker off from the other brokers and the controller. It no longer counts as running."""
        self._apply("isolate", [broker], wait=True)

    def heal(self, broker: int, wait: bool = True) -> None:
        self._apply("heal", [broker], wait)

    def stop(self, *brokers: int) -> None:
        for broker in brokers:
            self._apply("stop", [broker], wait=True)

    def pause(self, *brokers: int, wait: bool = True) -> None:
        self._apply("pause", brokers, wait)

    def start(self, *brokers: int, wait: bool = True) -> None:
        self._apply("start", brokers, wait)

    def resume(self, *brokers: int, wait: bool = True) -> None:
        self._apply("resume", brokers, wait)

    def _apply(self, operation: str, brokers: Iterable[int], wait: bool) -> None:
        for broker in brokers:
            self.brokers.apply(operation, broker)
            if operation in REPAIRS.values():
                del self._faults[broker]
            else:
                self._faults[broker] = operation
        if wait:
            self.settle()

    def settle(self) -> None:
        """Wait until the controller has noticed every fault, and the running brokers have learned its decisions."""
        if set(self._faults.values()) - {"stop"}:
            self.brokers.skip(self.brokers.session_seconds + 1)

        def is_known_to(broker):
            probes = self.partitions(PROBES, broker)
            return {probe.leader for probe in probes} - {None} == set(self.running)

        self.brokers.until(lambda: all(map(is_known_to, self.running)), "the brokers know which are alive")

    def create_probes(self) -> None:
        assert self.create_assigned(PROBES, [[broker] for broker in sorted(BROKERS)], {}) == "ok"
        self.settle()

    def repair(self) -> None:
        """Undo all faults without waiting, so that clients can close."""
        for broker, fault in list(self._faults.items()):
            self._apply(REPAIRS[fault], [broker], wait=False)

    def new_topic(self) -> Topic:
        """Return a topic that does not exist yet."""
        self.topic_names.append(f"topic-{next(self._numbers)}")
        return Topic(self, self.topic_names[-1])

    def topic(self, *replicas: int, partitions: int = 1, min_isr: int = 1, unclean: bool = False) -> Topic:
        """Create a topic, by default on all brokers. All replicas of partition 0 have committed the record "a"."""
        topic = self.new_topic()
        config = {"min.insync.replicas": str(min_isr), "unclean.leader.election.enable": str(unclean).lower()}
        assert self.create_assigned(topic.name, [list(replicas or BROKERS)] * partitions, config) == "ok"
        topic.state()
        assert topic.send("a") == "ok"
        # A follower that became the leader before it had learned the high watermark could hide the record.
        self.brokers.until(
            lambda: all(self.brokers.high_watermark(topic.name, one) == 1 for one in replicas or BROKERS),
            "the followers know the high watermark",
        )
        return topic

    def coordinator(self, internal_topic: str) -> int:
        """Return the coordinator of all groups or of all transactions."""
        self.find_coordinator(internal_topic)
        return Topic(self, internal_topic).settled().leader

    @abstractmethod
    def partitions(self, topic: str, broker: int) -> list[PartitionView]:
        """Return the partitions that a broker reports. The list is empty if it does not know the topic yet."""

    @abstractmethod
    def find_coordinator(self, internal_topic: str) -> None:
        """Make the cluster create an internal topic."""

    @abstractmethod
    def create(self, topic: str, replication_factor: int, config: dict[str, str]) -> str: ...

    @abstractmethod
    def create_assigned(self, topic: str, replicas: list[list[int]], config: dict[str, str]) -> str: ...

    @abstractmethod
    def add_partition(self, topic: str) -> str:
        """Add a second partition."""

    @abstractmethod
    def delete(self, topic: str) -> str: ...

    @abstractmethod
    def delete_records(self, topic: str, before_offset: int) -> str: ...

    @abstractmethod
    def alter(self, topic: str, option: str, value: int) -> str:
        """Change an option, and wait until the running brokers have the new value."""

    @abstractmethod
    def elect(self, topic: str, election: str) -> str: ...

    @abstractmethod
    def reassign(self, topic: str, replicas: list[int] | None) -> str: ...

    @abstractmethod
    def writer(self, topic: str, options: dict[str, object]) -> Writer: ...

    @abstractmethod
    def reader(self, topic: str, options: dict[str, object], *, subscribes: bool) -> Reader: ...


class Topic:
    """A topic, mostly used for its partition 0. Its groups and transactional producers have the same name."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.brokers = cluster.brokers
        self.name = name

    def view(self, partition: int = 0, broker: int | None = None) -> PartitionView:
        """Return a partition as one broker reports it now."""
        broker = self.cluster.running[0] if broker is None else broker
        return self.brokers.until(
            lambda: self.cluster.partitions(self.name, broker)[partition:], f"{self.name} exists"
        )[0]

    def view_when(self, condition, partition: int = 0) -> PartitionView:
        """Return a partition when all running brokers agree on it and the condition holds, or when time runs out."""

        def is_ready():
            views = {self.view(partition, broker) for broker in self.cluster.running}
            return len(views) == 1 and condition(views.pop())

        self.brokers.within(self.brokers.patience_seconds, is_ready)
        return self.view(partition)

    def settled(self, partition: int = 0) -> PartitionView:
        """Return a partition when exactly its running replicas are in sync, or when it stays without a leader."""
        if self.brokers.within(self.brokers.watch_seconds, lambda: self.view(partition).leader is not None):
            running = set(self.cluster.running)
            return self.view_when(lambda view: view.isr == running.intersection(view.replicas), partition)
        return self.view(partition)

    def state(self, partition: int = 0) -> str:
        return str(self.settled(partition))

    def elect(self, election: str) -> str:
        before = self.view().leader
        result = self.cluster.elect(self.name, election)
        if result == "ok":
            self.view_when(lambda view: view.leader != before)
        return result

    def reassign(self, *replicas: int) -> str:
        """Move the partition, or cancel the move if no replica is given."""
        before = self.view().replicas
        result = self.cluster.reassign(self.name, list(replicas) or None)
        if result == "ok":
            self.view_when(lambda view: view.replicas != before)
        return result

    def wait_for_appends(self, records: int) -> None:
        """Wait until the leader's log has this many records, even if they are not acknowledged."""
        leader = self.view().leader
        self.brokers.until(
            lambda: self.brokers.log_end_offset(self.name, leader) >= records,
            f"{records} records are appended",
        )

    def wait_until_dropped(self, follower: int) -> str:
        """Wait until a paused follower has left the ISR for its lag, and return the partition's state."""
        # A leader schedules its next check from the time that it last saw, so one jump of the clock may not be enough.
        for _ in range(3):
            self.brokers.skip(self.brokers.lag_seconds + 1)
            if self.brokers.within(self.brokers.watch_seconds, lambda: follower not in self.view().isr):
                break
        return str(self.view_when(lambda view: follower not in view.isr))

    def writer(self, acks: int | str = "all", **options: object) -> Writer:
        """Return a producer. The options have the names that streamlog gives them."""
        return self.cluster.writer(self.name, {"acks": acks, **options})

    def send(self, letters: str, acks: int | str = "all", **options: object) -> str:
        return self.writer(acks, **options).send(letters).result()

    def reader(self, **options: object) -> Reader:
        """Return a consumer that is assigned partition 0 and starts at its beginning."""
        return self.cluster.reader(self.name, self._consumer_options(options), subscribes=False)

    def member(self, **options: object) -> Reader:
        """Return a member of the topic's group. It joins when it is polled."""
        # The session outlasts every scenario, so only the scenario itself can cause a rebalance.
        timeouts = {
            "session_timeout_ms": 600_000,
            "max_poll_interval_ms": 600_000,
            "heartbeat_interval_ms": 100,
        }
        options = timeouts | options
        return self.cluster.reader(self.name, self._consumer_options(options), subscribes=True)

    def _consumer_options(self, options: dict[str, object]) -> dict[str, object]:
        return {
            "group_id": self.name,
            "enable_auto_commit": False,
            "auto_offset_reset": "earliest",
            "isolation_level": "read_committed",
            **options,
        }

    def read(self, up_to: str = "", **options: object) -> str:
        """Return all records that a new consumer gets. With `up_to`, first wait for that record to be visible."""
        reader = self.reader(**options)
        letters = reader.to_end(up_to)
        reader.close()
        return letters


class Writer(ABC):
    def __init__(self, brokers: Brokers) -> None:
        self.brokers = brokers

    def result(self, seconds: float | None = None) -> str:
        """Return the first error of the records since the last result, "ok", or "pending" if time runs out."""
        results = self.flush(self.brokers.patience_seconds if seconds is None else seconds)
        if results is None:
            return "pending"
        return next((result for result in results if result != "ok"), "ok")

    def early_result(self) -> str:
        """Return the result of a send that should still be waiting."""
        return self.result(self.brokers.watch_seconds)

    @abstractmethod
    def send(self, letters: str) -> Writer:
        """Start sending one record for each letter."""

    @abstractmethod
    def flush(self, seconds: float) -> list[str] | None:
        """Return and clear the results of all sends, or return None if some are still pending."""

    @abstractmethod
    def notice_disconnection(self, broker: int) -> None:
        """Wait until the producer has no open connection to a broker."""

    @abstractmethod
    def begin(self) -> Writer:
        """Begin a transaction."""

    @abstractmethod
    def send_offset(self, member: Reader, offset: int) -> str: ...

    @abstractmethod
    def commit(self, seconds: float | None = None) -> str: ...

    @abstractmethod
    def abort(self) -> str: ...


class Reader(ABC):
    """A consumer. An error that it reports appears among its letters as `<NAME>`."""

    def __init__(self, brokers: Brokers) -> None:
        self.brokers = brokers
        self.assignments = 0
        """The number of times that the group has assigned partitions to this member."""
        self._letters = ""

    def _read_until(self, condition, seconds: float) -> str:
        deadline = self.brokers.now() + seconds
        while not (condition() or self._letters.endswith(">")) and self.brokers.now() < deadline:
            self.keep_polling()
        letters, self._letters = self._letters, ""
        return letters

    def keep_polling(self) -> None:
        """Poll once, and keep the records for the next read."""
        self._letters += self.poll(self.brokers.poll_seconds)

    def up_to(self, letter: str, seconds: float | None = None) -> str:
        return self._read_until(lambda: letter in self._letters, seconds or self.brokers.patience_seconds)

    def to_end(self, up_to: str = "") -> str:
        return self._read_until(
            lambda: up_to in self._letters and self.is_at_end(), self.brokers.patience_seconds
        )

    def watch(self) -> str:
        """Return the records that arrive in a short time in which none should."""
        return self._read_until(lambda: False, self.brokers.watch_seconds)

    @abstractmethod
    def poll(self, seconds: float) -> str: ...

    @abstractmethod
    def is_at_end(self) -> bool: ...

    @abstractmethod
    def partitions(self) -> list[int]: ...

    @abstractmethod
    def commit(self, offset: int | None = None) -> str:
        """Commit an offset, or the consumer's position together with its leader epoch."""

    @abstractmethod
    def committed(self) -> int | None: ...

    @abstractmethod
    def offsets(self) -> list[int]:
        """Return the first offset and the end offset of partition 0."""

    @abstractmethod
    def close(self) -> None: ...
