"""The interpreter of replica scripts, which drives real brokers step by step without starting their threads.

    cluster [brokers=3] [partitions=1] [rf=all] [TOPIC OPTION=value ...] [@CLUSTER_OPTION=value ...]
                      must be the first command; creates topic `t` and prints its status
    append VALUE ... [acks=all] [to=B] [timeout_ms=30000] [partition=0]
                      send one batch to the current leader, or to broker B like a client with stale metadata
    append_everywhere VALUE [acks=all]
                      send one request with a batch for each partition that the leader of partition 0 leads
    fetch B ...       run one fetch for all partitions that broker B follows (`fetch 1 1` runs two)
    settle            run fetches on all running brokers until nothing changes
    read [OFFSET] [from=B]                read like a consumer, up to the high watermark
    latest                                query the end offset like ListOffsets(latest)
    crash B [lose_unsynced]   stop B   start B   pause B   resume B   fill_disk B   empty_disk B   sync B
    cut GROUP GROUP   partition the network: `cut 0,1 2` isolates broker 2; `m` is the metadata log, which
                      is in the largest group by default
    heal   add_broker   reassign 3,1   cancel   elect preferred|unclean
    delete_records OFFSET [timeout_ms=30000]
    alter OPTION=value                    change the topic's config
    advance_ms N      advance time; brokers renew their leases if they can, and deadlines fire when due
    status   log   epochs [B ...]         print the state of each replica
    controller                            print the controller and its epoch

The trace shows changes at each replica (log end, high watermark, epochs, log start), the brokers' own notes
(roles, ISR, truncations), each fetch with its response, and the responses to producers (p1, p2, ...).
"""

import warnings
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from runner import Command

import streamlog
from streamlog.broker.replication.replication import is_readable
from streamlog.broker.requests import api
from streamlog.broker.turns.pending import Pending
from streamlog.broker.turns.turn import Tick
from streamlog.errors import StreamlogError, StreamlogTimeoutError
from streamlog.format.batch import seal_columnar
from streamlog.runtime import Task, ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.storage import log

START_MS = 1_000
STEP_MS = 500
ROUNDS_MAX = 50


class NeverRun:
    """A task whose thread is never started."""

    def join(self, timeout_ms: int | None = None) -> bool:
        return True


class ClockAdvancingWaiter:
    """A latch whose `wait` advances the clock, since no other thread exists that could set it."""

    def __init__(self, clock: ManualClock) -> None:
        self._clock = clock
        self._is_set = False

    def set(self) -> None:
        self._is_set = True

    def wait(self, timeout_ms: int | None) -> bool:
        if not self._is_set:
            assert timeout_ms is not None, "this would wait forever"
            self._clock.advance(max(1, timeout_ms))
        was_set, self._is_set = self._is_set, False
        return was_set


class StepRuntime(ThreadedRuntime):
    """A runtime with a manual clock and no threads, which collects the brokers' trace notes."""

    wakes_cost = False

    def __init__(self) -> None:
        super().__init__(ManualClock(START_MS), seed=1)
        self.notes: list[str] = []

    def spawn(self, name: str, run: Callable[[], None]) -> Task:
        return NeverRun()

    def waiter(self) -> Any:
        assert isinstance(self.clock, ManualClock)
        return ClockAdvancingWaiter(self.clock)

    def note(self, text: str) -> None:
        if self.notes[-1:] != [text]:
            self.notes.append(text)


class Seen(NamedTuple):
    """The last observed state of a replica."""

    start: int
    high_watermark: int
    end: int
    epochs: tuple[tuple[int, int], ...]


class ReplicaScript:
    def __init__(self) -> None:
        self.runtime = StepRuntime()
        self.cluster: Any = None
        self.seen: dict[tuple[int, int], Seen] = {}
        self.wrapped: set[int] = set()
        self.lines: list[str] = []
        self.producers = 0

    def run(self, command: Command) -> Iterable[str]:
        handler: Callable[[Command], Iterable[str] | None] = getattr(self, f"do_{command.name}")
        output: Iterable[str] = ()
        try:
            output = list(handler(command) or ())
        except StreamlogError as error:
            output = [f"refused: {type(error).__name__}"]
        self.trace_changes()
        lines, self.lines = self.lines, []
        return [*lines, *output]

    def close(self) -> None:
        if self.cluster is not None:
            for broker in self.backend.brokers:
                broker.paused = False
                broker.disk_is_full = False
            self.cluster.close()

    # -- the cluster -------------------------------------------------------------------------------------------------

    def do_cluster(self, command: Command) -> Iterable[str]:
        options = dict(command.options)
        brokers = int(options.pop("brokers", 3))
        partitions, factor = int(options.pop("partitions", 1)), int(options.pop("rf", brokers))
        opening = {name[1:]: value for name, value in options.items() if name.startswith("@")}
        topic = {name: value for name, value in options.items() if not name.startswith("@")}
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # warnings about legacy options
            self.cluster = streamlog.open(
                ":memory:", brokers=brokers, sync="off", runtime=self.runtime, config=opening
            )

        def only_begin(begin: Callable[[], None], is_done: Callable[[], bool]) -> None:
            begin()

        self.backend.peers.fetch_scheduler.fetch_until = only_begin
        self.cluster.create_topic("t", partitions=partitions, replication_factor=factor, config=topic)
        for broker in self.backend.brokers:
            for number in range(partitions):
                if broker.id in self.image(number).replicas:
                    broker.partition("t", number)
        self.runtime.notes.clear()
        self.seen = self.replicas()
        return self.do_status(command)

    def do_add_broker(self, command: Command) -> Iterable[str]:
        return [f"broker {self.cluster.add_broker().id} joined"]

    def do_reassign(self, command: Command) -> None:
        self.cluster.reassign("t", {0: [int(word) for word in command.arguments[0].split(",")]})

    def do_cancel(self, command: Command) -> None:
        self.cluster.reassign("t", {0: None})

    def do_elect(self, command: Command) -> None:
        self.cluster.elect_leaders("t", [0], command.arguments[0])

    def do_alter(self, command: Command) -> None:
        self.cluster.topic("t").alter_config(command.options)

    def do_delete_records(self, command: Command) -> None:
        before = int(command.arguments[0])

        def on_response(pending: Pending) -> None:
            self.trace_changes()
            outcome = f"begins at {pending.reply}" if pending.error is None else type(pending.error).__name__
            self.lines.append(f"delete below {before}: {outcome}")

        request = api.DeleteRecords("t", 0, before, command.number("timeout_ms", 30_000))
        pending = self.broker(self.image(0).leader).post(request, on_done=on_response)
        self.trace_changes()
        if not pending.done:
            self.lines.append(f"delete below {before} waits")

    def do_controller(self, command: Command) -> Iterable[str]:
        image = self.backend.metadata.image
        return [f"controller {image.controller_id} epoch={image.controller_epoch}"]

    # -- faults ------------------------------------------------------------------------------------------------------

    def do_crash(self, command: Command) -> None:
        self.handle(command).crash(lose_unsynced=command.flag("lose_unsynced"))

    def do_stop(self, command: Command) -> None:
        self.handle(command).stop()

    def do_start(self, command: Command) -> None:
        self.handle(command).start()
        self.load(int(command.arguments[0]))

    def do_pause(self, command: Command) -> None:
        self.handle(command).pause()

    def do_resume(self, command: Command) -> None:
        self.handle(command).resume()

    def do_fill_disk(self, command: Command) -> None:
        self.handle(command).fill_disk()

    def do_empty_disk(self, command: Command) -> None:
        self.handle(command).fill_disk(False)

    def do_sync(self, command: Command) -> None:
        broker = self.broker(int(command.arguments[0]))
        assert broker.flushing.flush()

    def do_cut(self, command: Command) -> None:
        groups = [
            {"metadata" if word == "m" else int(word) for word in group.split(",")}
            for group in command.arguments
        ]
        self.cluster.network.partition(*groups)

    def do_heal(self, command: Command) -> None:
        self.cluster.network.heal()

    def do_advance_ms(self, command: Command) -> None:
        clock = self.runtime.clock
        assert isinstance(clock, ManualClock)
        until_ms = clock.monotonic_ms() + int(command.arguments[0])
        while (now_ms := clock.monotonic_ms()) < until_ms:
            deadlines = [broker._next_deadline_ms(now_ms) or 0 for broker in self.backend.brokers]
            next_ms = min([ms for ms in deadlines if ms > now_ms], default=until_ms)
            clock.advance(min(STEP_MS, until_ms - now_ms, next_ms - now_ms))
            now_ms = clock.monotonic_ms()
            line_count = len(self.lines)
            for broker in self.backend.brokers:
                self.backend.peers._keep_lease(broker, now_ms)
            for broker in self.backend.brokers:
                deadline_ms = broker._next_deadline_ms(now_ms)
                if not broker.paused and deadline_ms is not None and deadline_ms <= now_ms:
                    broker.post(Tick())
            self.trace_changes()
            if len(self.lines) > line_count:
                self.lines.insert(line_count, f"at {now_ms - START_MS} ms")

    # -- records -----------------------------------------------------------------------------------------------------

    def do_append(self, command: Command) -> None:
        number = command.number("partition", 0)
        self.append(command, [number], list(command.arguments))

    def do_append_everywhere(self, command: Command) -> None:
        leader = self.image(0).leader
        numbers = [
            number
            for number, of in enumerate(self.backend.metadata.image.topics["t"].partitions)
            if of.leader == leader
        ]
        self.append(command, numbers, list(command.arguments))

    def append(self, command: Command, numbers: list[int], values: list[str]) -> None:
        self.producers += 1
        name = f"p{self.producers}"
        acks = {"all": -1, "1": 1, "0": 0}[command.option("acks", "all")]
        batch = seal_columnar(
            [None] * len(values),
            [value.encode() for value in values],
            timestamps=self.runtime.clock.wall_ms(),
        )
        request = api.Produce(
            [("t", number, batch) for number in numbers], acks, command.number("timeout_ms", 30_000)
        )

        def on_response(pending: Pending) -> None:
            self.trace_changes()
            if pending.error is not None:
                self.lines.append(f"{name} refused: {type(pending.error).__name__}")
                return
            outcomes = []
            for number, produced in zip(numbers, pending.reply, strict=True):
                which = f"t-{number} " if len(numbers) > 1 else ""
                if produced.error is not None:
                    outcomes.append(f"{which}refused: {type(produced.error).__name__}")
                elif produced.base_offset < 0:
                    outcomes.append(f"{which}sent")  # with acks=0 no offset is returned
                else:
                    end = produced.base_offset + len(values)
                    outcomes.append(f"{which}[{produced.base_offset},{end}) acknowledged")
            self.lines.append(f"{name} " + ", ".join(outcomes))

        to = command.number("to", self.image(numbers[0]).leader)
        broker = self.backend.peers.running(to)
        if broker is None:
            self.lines.append(
                f"{name} finds nobody: broker {to} is down" if to >= 0 else f"{name} finds no leader"
            )
            return
        pending = broker.post(request, on_done=on_response)
        self.trace_changes()
        if not pending.done:
            self.lines.append(f"{name} waits")

    def do_read(self, command: Command) -> Iterable[str]:
        offset = int(command.arguments[0]) if command.arguments else 0
        broker = self.broker(command.number("from", self.image(0).leader))
        partition = broker.partition("t", 0)
        _, batches = broker.reader.read(partition, offset, 1 << 20)
        high_watermark = partition.state.high_watermark
        found = [
            f"{record.offset}:{record.value.decode()}"
            for batch in batches
            for record in batch.records("t", 0, offset)
        ]
        return [f"reads {' '.join(found) or 'nothing'} (high watermark {high_watermark})"]

    def do_latest(self, command: Command) -> Iterable[str]:
        partition = self.broker(self.image(0).leader).partition("t", 0)
        if not is_readable(partition):
            return ["latest: not available yet"]
        return [f"latest: {partition.state.high_watermark}"]

    def do_fetch(self, command: Command) -> None:
        for word in command.arguments:
            if not self.fetch_once(int(word), is_traced=True):
                self.lines.append(f"b{word} has nobody to fetch from")
            self.trace_changes()

    def do_settle(self, command: Command) -> None:
        for _ in range(ROUNDS_MAX):
            before = (self.replicas(), [self.image(number) for number in self.numbers()])
            for broker in list(self.backend.brokers):
                self.fetch_once(broker.id, is_traced=False)
                self.trace_changes()
            if before == (self.replicas(), [self.image(number) for number in self.numbers()]):
                return
        raise AssertionError(f"not settled after {ROUNDS_MAX} rounds")

    def fetch_once(self, follower_id: int, is_traced: bool) -> bool:
        """Fetch once for all partitions that a broker follows. Return False if it has none or cannot run."""
        peers = self.backend.peers
        follower = peers.running(follower_id)
        if follower is None or follower.paused:
            return False
        self.load(follower_id)
        sources = {}
        for number in self.numbers():
            partition = follower.partitions.get(("t", number))
            if partition is not None and partition.leadership is None and partition.leader_id >= 0:
                fetcher = peers.fetcher(follower_id, partition.leader_id, ("t", number))
                if fetcher is not None:
                    fetcher.marks["t", number] = None
                    sources[id(fetcher)] = fetcher
        has_fetched = False
        for fetcher in sources.values():
            fetcher.retry_now()
            self.traced_follower = follower_id if is_traced else None
            self.wrap(fetcher)
            for partition in follower.partitions.values():
                partition.caught_up_with = None  # force a real fetch request
            failures = fetcher.failures
            has_fetched = fetcher.run_once(1) or has_fetched
            if fetcher.failures > failures and is_traced:
                has_fetched = True
        if not sources:
            return False
        if not has_fetched and is_traced:
            self.lines.append(f"b{follower_id} reaches nobody")
        return True

    traced_follower: int | None = None

    def wrap(self, fetcher: Any) -> None:
        """Make a fetcher add its requests and responses to the trace."""
        if id(fetcher) in self.wrapped:
            return
        self.wrapped.add(id(fetcher))
        await_responses = fetcher._await_answers

        def traced(source: Any, pending: Pending, wait_ms: int) -> Any:
            request: Any = pending.request
            follower_id = request.positions[0].follower_id
            if self.traced_follower is None:
                return await_responses(source, pending, wait_ms)
            try:
                answers = await_responses(source, pending, wait_ms)
            except StreamlogTimeoutError:
                requested = " ".join(f"{p.fetch_offset}@{p.last_fetched_epoch}" for p in request.positions)
                self.lines.append(f"b{follower_id} asks b{source.id} for {requested}: no answer")
                raise
            self.trace_changes()
            for position, answer in zip(request.positions, answers, strict=True):
                requested = f"{position.fetch_offset}@{position.last_fetched_epoch}"
                which = f" t-{position.number}" if len(self.numbers()) > 1 else ""
                if answer.error is not None:
                    outcome = f"{type(answer.error).__name__}"
                elif answer.diverging is not None:
                    outcome = (
                        f"diverging, epoch {answer.diverging.epoch} ends at {answer.diverging.end_offset}"
                    )
                else:
                    outcome = f"end {answer.log_end_offset} hw {answer.high_watermark}"
                self.lines.append(f"b{follower_id} asks b{source.id}{which} for {requested}: {outcome}")
            return answers

        fetcher._await_answers = traced

    # -- status ------------------------------------------------------------------------------------------------------

    def do_status(self, command: Command) -> Iterable[str]:
        lines = []
        for number in self.numbers():
            of = self.image(number)
            which = f"t-{number}" if len(self.numbers()) > 1 else "t"
            leader = f"leader {of.leader}" if of.leader >= 0 else "no leader"
            moving = (
                f" adding={list(of.adding)} removing={list(of.removing)}" if of.adding or of.removing else ""
            )
            lines.append(
                f"{which}: {leader} epoch={of.leader_epoch} isr={list(of.isr)} replicas={list(of.replicas)}{moving}"
            )
            for broker in self.backend.brokers:
                partition = broker.partitions.get(("t", number))
                if partition is None:
                    continue
                state = partition.state
                role = (
                    "leads  " if partition.leadership is not None or partition.has_one_replica else "follows"
                )
                lines.append(
                    f"  b{broker.id}@{partition.role_epoch} {role} leo={state.log_end_offset} "
                    f"hw={state.high_watermark}" + (" paused" if broker.paused else "")
                )
        return lines

    def do_log(self, command: Command) -> Iterable[str]:
        wanted = [int(word) for word in command.arguments] or [broker.id for broker in self.backend.brokers]
        for broker_id in wanted:
            broker = self.broker(broker_id)
            partition = broker.partition("t", 0)
            state = partition.state
            found = []
            with broker.environment.snapshot() as snapshot:
                offset = state.log_start_offset
                while offset < state.log_end_offset:
                    batches = log.read(snapshot, partition.log_id, offset, state.log_end_offset, 1 << 20)
                    for batch in batches:
                        found += [
                            f"{record.offset}:{record.value.decode()}@{batch.leader_epoch}"
                            for record in batch.records("t", 0, offset)
                        ]
                        offset = batch.next_offset
            yield f"b{broker_id} holds {' '.join(found) or 'nothing'}"

    def do_epochs(self, command: Command) -> Iterable[str]:
        wanted = [int(word) for word in command.arguments] or [broker.id for broker in self.backend.brokers]
        for broker_id in wanted:
            entries = self.broker(broker_id).partition("t", 0).epochs.entries
            yield f"b{broker_id} epochs " + (
                " ".join(f"({epoch},{start})" for epoch, start in entries) or "none"
            )

    def trace_changes(self) -> None:
        """Add the changes since the last call to the trace."""
        if self.cluster is None:
            return
        self.lines += [f"* {note}" for note in self.runtime.notes]
        self.runtime.notes.clear()
        now = self.replicas()
        for key, after in now.items():
            before = self.seen.get(key, Seen(0, 0, 0, ()))
            if after != before:
                self.lines += self.changes(key, before, after)
        self.seen = now

    def changes(self, key: tuple[int, int], before: Seen, after: Seen) -> Iterable[str]:
        broker_id, number = key
        name = f"b{broker_id}" + (f" t-{number}" if len(self.numbers()) > 1 else "")
        if after.end > before.end:
            yield f"{name} append [{before.end},{after.end})"
        elif after.end < before.end:
            yield f"{name} cut [{after.end},{before.end})"
        if after.start != before.start:
            yield f"{name} start {before.start} => {after.start}"
        if after.high_watermark != before.high_watermark:
            yield f"{name} hw {before.high_watermark} => {after.high_watermark}"
        if after.epochs != before.epochs:
            yield f"{name} epochs " + (" ".join(f"({e},{s})" for e, s in after.epochs) or "none")

    def replicas(self) -> dict[tuple[int, int], Seen]:
        found = {}
        for broker in self.backend.brokers:
            for number in self.numbers():
                partition = broker.partitions.get(("t", number))
                if partition is not None:
                    state = partition.state
                    entries = tuple((entry.epoch, entry.start_offset) for entry in partition.epochs.entries)
                    found[broker.id, number] = Seen(
                        state.log_start_offset, state.high_watermark, state.log_end_offset, entries
                    )
                elif (broker.id, number) in self.seen and broker.id in self.image(number).replicas:
                    found[broker.id, number] = self.seen[broker.id, number]
        down = {broker_id for broker_id, _ in self.seen} - {broker.id for broker in self.backend.brokers}
        found.update({key: seen for key, seen in self.seen.items() if key[0] in down})
        return dict(sorted(found.items()))

    # -- helpers -----------------------------------------------------------------------------------------------------

    @property
    def backend(self) -> Any:
        return self.cluster._backend

    def numbers(self) -> range:
        return range(len(self.backend.metadata.image.topics["t"].partitions))

    def image(self, number: int) -> Any:
        return self.backend.metadata.image.topics["t"].partitions[number]

    def broker(self, broker_id: int) -> Any:
        broker = self.backend.peers.running(broker_id)
        assert broker is not None, f"broker {broker_id} is not running"
        return broker

    def handle(self, command: Command) -> Any:
        wanted = int(command.arguments[0])
        return next(handle for handle in self.cluster.brokers if handle.id == wanted)

    def load(self, broker_id: int) -> None:
        """Load a broker's replicas, as it does at startup."""
        for number in self.numbers():
            if broker_id in self.image(number).replicas:
                self.broker(broker_id).partition("t", number)
