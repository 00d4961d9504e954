"""The interface for starting and inspecting a pipeline, and two kinds: streams applications and a command."""

import os
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final
lazy import subprocess
lazy from subprocess import TimeoutExpired

from msgspec.structs import replace

from streamlog.backends.local.admin import brokers_of
from streamlog.benchmarking.completion import Stage
from streamlog.benchmarking.omissions import SetupCounts, setup_counts_of
from streamlog.benchmarking.settings import ACKS
from streamlog.benchmarking.threads import STOP_SECONDS, Background
from streamlog.client import handles, serde
from streamlog.client.cluster.listening import mark_temporary
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.errors import BenchmarkError, ConfigError
from streamlog.errors.wording import readable
from streamlog.runtime import platform
from streamlog.streams.rows.formats import format_of, written_format
from streamlog.streams.running.main_loop import ThreadedRun, already_running
from streamlog.streams.running.topics import input_formats, input_key_formats, input_topics
lazy from streamlog.benchmarking.inputs import Formats
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.groups.consumer_group import ConsumerGroup
lazy from streamlog.client.queues.share_group import ShareGroup
lazy from streamlog.client.report import Report
lazy from streamlog.streams.running.runnable import RunnableProgram

LOG_BYTES_SHOWN: Final = 400
REPEATS_UNKNOWN: Final = "the number of repeated records omits any that the pipeline processed again"
AT_LEAST_ONCE: Final = "set exactly_once=False to apply it to them too"


class Pipeline(ABC):
    """A user's pipeline, which is started again for each trial.

    Attributes:
        topic: The topic that gets the load.
        declared: The formats of the input and the output, if they were given as declared topics.
        handles: Those topics in the current trial.
        schema_clusters: The clusters whose schema registries it uses outside a benchmark.
        required_partitions: The number of partitions that its own definition gives the input, if any.
        calls: The number of records in each call of a handler in the current trial, if they are counted.
    """

    offsets_topic = CONSUMER_OFFSETS_TOPIC
    """The internal topic in which its groups store their progress."""
    needs_samples = False
    """Whether the records of the warm-up must be in the topic before it starts."""

    def __init__(self, name: str, topic: str, output: str | None) -> None:
        self.name, self.topic, self.output = name, topic, output
        self.formats: Formats = {}
        self.declared: dict[str, handles.Formats] = {}
        self.handles: dict[str | None, handles.Handle] = {}
        self.schema_clusters: list[Cluster] = []
        self.required_partitions: int | None = None
        self.calls: list[int] = []
        self.notes: list[str] = []
        self._threads: list[Background] = []

    def use_formats(self, of_input: handles.Formats | None, of_output: handles.Formats | None) -> None:
        """Add the formats of declared topics. The pipeline's own take precedence."""
        if self.output is not None and of_output is not None:
            self.declared[self.output] = of_output
        if of_input is not None:
            self.declared[self.topic] = of_input
            for part, codec in ("key", of_input.key), ("value", of_input.value):
                own = self.formats.get(part)
                if codec is not serde.BYTES and (own is None or own.name == written_format().name):
                    self.formats[part] = format_of(codec, part, nonce="")

    @abstractmethod
    def use_acks(self, acks: str) -> str:
        """Write the outputs that are not transactional with `acks`, and return a note on what it applies to."""

    def count_repeats(self) -> None:  # noqa: B027
        """Prepare to count the records that it processes twice, or add a note if it can repeat them unnoticed."""

    @abstractmethod
    def start(self, cluster: Cluster, directory: Path, stack: ExitStack, timeout: float) -> None:
        """Start the pipeline until `stack` is closed. It may keep files in `directory`."""

    @abstractmethod
    def awaited(self) -> str | None:
        """Return the reason why it is not ready for records yet, if there is one."""

    @abstractmethod
    def stages(self) -> set[Stage]:
        """Return the stages that are known so far."""

    def group(self, cluster: Cluster, name: str) -> ConsumerGroup | ShareGroup:
        """Return the group of a stage. Its calls fail quickly during an outage, and the trial repeats them."""
        return cluster.consumer_group(name, default_api_timeout_ms=10)

    def close(self) -> None:
        """Release what it keeps between trials."""
        self._threads = []

    def check(self) -> None:
        """Raise an error if it has failed."""
        for thread in self._threads:
            thread.check()

    def reports(self) -> list[Report]:
        """Return the reports of the last trial."""
        return []

    def setup_counts(self) -> list[SetupCounts]:
        """Return the counts for each report, after the records from `setup` have been processed."""
        return []


class Applications(Pipeline):
    """Streams applications, which may read each other's output."""

    def __init__(self, programs: Sequence[RunnableProgram], topic: str | None) -> None:
        self._originals = programs
        self._acks = ACKS
        self._written = {name for program in programs for name in program.outputs}
        read = {name for program in programs for name in program.topology.inputs}
        if topic is None and len(read - self._written) == 1:
            (topic,) = read - self._written
        if topic is None or topic not in read:
            allowed = ", ".join(map(repr, sorted(read))) or "nothing"
            raise ConfigError(
                f"set topic to the input that gets the records; the application reads {allowed}",
                option="topic",
                value=topic,
                allowed=allowed,
            )
        super().__init__(", ".join(program.name for program in programs), topic, None)
        for program in programs:
            if program.run.engine is not None:
                raise already_running(program)
            if program.schema_formats:
                self.schema_clusters.append(program.cluster)
            for part, formats in ("key", input_key_formats(program)), ("value", input_formats(program)):
                if topic in formats:
                    self.formats[part] = formats[topic]
            self.notes += holding_notes(program)

    def count_repeats(self) -> None:
        if not all(program.options.exactly_once for program in self._originals):
            self.notes.append(REPEATS_UNKNOWN)

    def use_acks(self, acks: str) -> str:
        self._acks = acks
        transactional = [repr(program.name) for program in self._originals if program.options.exactly_once]
        if not transactional:
            return f"acks={acks} applies to the input and the outputs"
        if len(transactional) == len(self._originals):
            return f"{transactional_note(acks)}; {AT_LEAST_ONCE}"
        return (
            f"acks={acks} applies to the input and the outputs, except the transactional outputs of "
            f"{', '.join(transactional)}, which need acks=all"
        )

    def start(self, cluster: Cluster, directory: Path, stack: ExitStack, timeout: float) -> None:
        self._programs: list[RunnableProgram] = []
        for program in self._originals:
            state_dir = None if program.options.state_dir is None else str(directory / "state")
            options = replace(program.options, state_dir=state_dir)
            if not options.exactly_once:
                options = replace(options, output_acks=self._acks)
            self._programs.append(stack.enter_context(program.substituted(cluster, options)))
        counts = {name: count for program in self._programs for name, count in program.outputs.items()}
        for name in (name for program in self._programs for name in input_topics(program)):
            if name not in cluster.topics:
                cluster.create_topic(name, counts.get(name))
                if name not in self._written:
                    self.notes.append(f"the input topic {name!r} was empty; use setup to fill it")
        self._threads = []
        for program in self._programs:
            run, name = ThreadedRun(program, False), f"application {program.name!r}"
            self._threads.append(stack.enter_context(Background(name, run.run, run.stop, timeout)))

    def awaited(self) -> str | None:
        engines = [program.run.engine for program in self._programs]
        is_ready = all(engine and engine.owns_all_partitions for engine in engines)
        return None if is_ready else "it has not restored its stores"

    def stages(self) -> set[Stage]:
        return {stage for program in self._programs for stage in stages_of(program)}

    def reports(self) -> list[Report]:
        return [program.run.profile.report() for program in self._programs if program.run.profile]

    def setup_counts(self) -> list[SetupCounts]:
        return list(map(setup_counts_of, self._programs))


def transactional_note(acks: str) -> str:
    """Return the note for a pipeline that writes all of its outputs in transactions."""
    return f"acks={acks} applies only to the input, because the outputs are transactional and need acks=all"


def holding_notes(program: RunnableProgram) -> Iterator[str]:
    """Yield a note if an application delays results on purpose."""
    if any(node.holds_results or node.ticks for node in program.topology.nodes):
        yield "the time for which windows, joins or timers hold results back is not included"


def stages_of(program: RunnableProgram) -> Iterator[Stage]:
    """Yield the stages of an application that has started."""
    outputs = {repr(topic): topic for topic in program.outputs}
    all_sinks = {node.detail for node in program.topology.nodes if node.kind == "to"}
    for plan in program.run.last_engine.plans if program.run.last_engine else ():
        # Any stage may write the outputs that have no step: dead letters and late records.
        sinks = {node.detail for node in plan.nodes if node.kind == "to"} | (outputs.keys() - all_sinks)
        is_computed = not sinks <= outputs.keys()
        writes = (
            None if is_computed else frozenset([*plan.sends.values(), *(outputs[sink] for sink in sinks)])
        )
        yield from (Stage(program.name, topic, writes) for topic in plan.sources)


class Command(Pipeline):
    """A Kafka client program in another process, which connects to a listener."""

    def __init__(self, words: list[str], topic: str, output: str | None) -> None:
        # Further arguments could hold passwords, and results are shared.
        named = [os.path.basename(word) for word in words[:2] if "=" not in word and ":" not in word]
        super().__init__(" ".join(named), topic, output)
        self._words = words

    def count_repeats(self) -> None:
        if self.output is None:
            self.notes.append(f"{REPEATS_UNKNOWN}, and lost outputs are unknown; set output to count both")

    def use_acks(self, acks: str) -> str:
        return f"acks={acks} applies only to the input, because the command configures its own producers"

    def start(self, cluster: Cluster, directory: Path, stack: ExitStack, timeout: float) -> None:
        self._cluster, self._log = cluster, directory / "output.log"
        self._unfetched = {(self.topic, partition.number) for partition in cluster.topic(self.topic)}
        mark_temporary(cluster)
        address = stack.enter_context(cluster.listen()).bootstrap_servers
        try:
            self._process = subprocess.Popen(
                [word.replace("{bootstrap}", address) for word in self._words],
                env={**os.environ, "KAFKA_BOOTSTRAP_SERVERS": address},
                stdin=subprocess.DEVNULL,
                stdout=stack.enter_context(self._log.open("wb")),
                stderr=subprocess.STDOUT,
                **platform.OWN_PROCESS_GROUP,
            )
        except OSError as error:
            raise BenchmarkError(f"cannot start {self._words[0]!r}: {error.strerror}") from error
        stack.callback(self._end, force=True)
        stack.callback(self._end, force=False)

    def _end(self, force: bool) -> None:
        """Signal the command and its child processes, and wait for it."""
        with suppress(ProcessLookupError, PermissionError, TimeoutExpired):
            platform.end_process_group(self._process, force=force)
            self._process.wait(STOP_SECONDS)

    def awaited(self) -> str | None:
        """Wait for fetches, because a consumer that starts at the latest offset would miss earlier records."""
        for listener in brokers_of(self._cluster).listeners:
            self._unfetched -= listener.readers.fetched()
        if self._unfetched:
            return (
                f"it is not waiting for records from every partition of {self.topic!r}; it must connect to "
                f"$KAFKA_BOOTSTRAP_SERVERS, or to the argument {{bootstrap}}{self._last_output()}"
            )
        for group in map(self._cluster.consumer_group, self._cluster.groups):
            if self.output is None and group.members() and not group.topics:
                return f"group {group.group_id!r} has no partitions; use setup to create its topics"
        return None

    def stages(self) -> set[Stage]:
        return {
            Stage(group.group_id, topic)
            for group in map(self._cluster.consumer_group, self._cluster.groups)
            for topic in {*group.topics, *(tp.topic for tp in group.offsets())}
        }

    def check(self) -> None:
        if (code := self._process.poll()) is not None:
            raise BenchmarkError(f"the command exited with code {code} during the trial{self._last_output()}")

    def _last_output(self) -> str:
        with self._log.open("rb") as log:
            log.seek(max(0, self._log.stat().st_size - LOG_BYTES_SHOWN))
            text = b" ".join(log.read().split())
        return f". Its output ends with: {readable(text)}" if text else ""
