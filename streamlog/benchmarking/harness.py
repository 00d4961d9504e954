"""`benchmark_pipeline`, which checks its arguments and runs the trials."""

import os
import platform
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from functools import partial
from inspect import iscoroutinefunction
from typing import Any

from msgspec.structs import replace

from streamlog.benchmarking.faults import crash_input_leader
from streamlog.benchmarking.handlers import BatchHandler, Handler, JobHandler, NeedsEventLoop
from streamlog.benchmarking.inputs import open_inputs
from streamlog.benchmarking.outside_writes import OutsideWriteGuard
from streamlog.benchmarking.pipelines import Applications, Command, Pipeline
from streamlog.benchmarking.results import BenchmarkResult
from streamlog.benchmarking.search import estimate, highest_rate
from streamlog.benchmarking.settings import (
    ACKS,
    BACKLOG_RECORDS,
    PARTITIONS,
    Settings,
    acks_name,
    check_number,
)
from streamlog.benchmarking.trial import Trials
from streamlog.client.handles import Handle, formats_of, name_of
from streamlog.errors import BenchmarkError, ConfigError, StreamlogError
from streamlog.errors.wording import invalid_argument
from streamlog.runtime.platform import load_average
from streamlog.streams.app import Streams
lazy from streamlog.benchmarking.figures import Trial
lazy from streamlog.benchmarking.inputs import Inputs
lazy from streamlog.benchmarking.queries import Queries
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.connectors.files.file_source import FileSource
lazy from streamlog.files import FilePath


def benchmark_pipeline(
    pipeline: Streams | Sequence[Streams] | Callable[[Any], Any] | str | Sequence[FilePath],
    records: Callable[[int], Any] | Iterable[Any] | FilePath | FileSource | Handle,
    *,
    rate: float | None = None,
    backlog: int | None = None,
    p99_ms: float | None = None,
    seconds: float = 2.0,
    warmup: int = 100,
    repeats: int = 5,
    topic: str | Handle | None = None,
    output: str | Handle | None = None,
    partitions: int = PARTITIONS,
    brokers: int = 1,
    acks: str | int = "all",
    sync: str = "off",
    setup: Callable[[Cluster], object] | None = None,
    fault: Callable[[Cluster], object] | None = None,
    timeout: float = 30.0,
    queue: bool = False,
    batches: bool = False,
    **options: Any,
) -> BenchmarkResult:
    """Feed records to a pipeline, and measure its throughput and latency.

    Each trial starts the pipeline on a new temporary cluster. Give one of `rate`, `backlog` and `p99_ms`.
    The default is a backlog of 10,000 records. A trial is shortened to at most 512 MiB, with a note.
    A write to any other directory or Kafka cluster fails the benchmark, and is not stored.

    Args:
        pipeline: A streams application or a list of them, a blocking or async handler, SQL, or the command of
            a Kafka client program as a list. SQL has persistent queries or ends with a SELECT, which runs as one.
            A command gets the address in `$KAFKA_BOOTSTRAP_SERVERS`, and in place of `{bootstrap}` in its
            arguments.
        records: A list, a function of the record's number, a path, a `connectors.files(...)` source or a `Topic`.
            An item or a function's result is a value, a `(key, value)` tuple or a `Record`. Keys and values other
            than bytes are serialized in the formats that the pipeline declares. A path is read as CSV,
            JSON or lines, depending on its extension. Records get new timestamps and partitions.
        rate: Send this many records per second.
        backlog: Measure the throughput for this many waiting records.
        p99_ms: Search for the highest rate, to within 5%, at which the 99th percentile is at most this.
        seconds: The duration of each trial at a fixed rate.
        warmup: The number of records that the pipeline finishes before each trial is timed.
        repeats: How often to repeat the trial, or the whole search.
        topic: The input topic. Required for a command, and for an application or SQL with several inputs.
            A declared topic brings its formats, here, in `output` and in `records`, unless the pipeline has its own.
        output: For a handler, the topic to which `Cluster.process` writes its results. For a command, the
            topic to measure up to, instead of its commits. It must then write one record per input with the
            same key; inputs without a key get one.
        partitions: The number of partitions of each topic. The default of two gives way to a declared number
            that would conflict with it, such as that of a joined table that `setup` creates.
        brokers: The number of brokers. Topics get as many replicas, up to three, unless `setup` creates them
            with another number.
        acks: `"all"`, 1 or 0, for the input and for outputs that are not transactional: those of an application
            or of a handler with `output`, if it has `exactly_once=False`. A backlog is written before the timing
            starts, so only `rate` and `p99_ms` show the effect on the input.
        sync: The durability of the cluster, as for `streamlog.open`. It is stored in the temporary directory.
        setup: A function that is called with each new cluster, for example to fill a table.
        fault: A function that is called with the cluster halfway through each trial, in its own thread, for example
            to crash a broker. The result then has the longest pause, and the numbers of lost and repeated records.
        timeout: How many seconds the pipeline may take to start, to make progress, and to catch up with a
            fixed rate after the last record.
        queue: Run the handler in a job queue, as `ShareGroup.run` does. A job counts as finished once the
            earlier jobs of its partition are, so its latency is an upper bound.
        batches: Call the handler with lists of records, as `ConsumerGroup.run_batches` does.
        **options: For a handler, the options of its group and of `run` or `Cluster.process`, such as `workers`.

    Returns:
        The figures of all trials.

    Raises:
        BenchmarkError: The pipeline failed or stalled, the input is unreadable, the driver could not reach
            the rate, no rate meets `p99_ms`, or a command's commits do not show when it finished.
        ConfigError: An argument is invalid.
    """
    if rate is None and backlog is None and p99_ms is None:
        backlog = BACKLOG_RECORDS
    settings = Settings(
        rate=rate,
        backlog=backlog,
        p99_ms=p99_ms,
        seconds=seconds,
        warmup=warmup,
        partitions=int(partitions) if partitions is PARTITIONS else partitions,
        sync=sync,
        brokers=brokers,
        acks=acks_name(acks),
        fault=fault is not None,
    )
    if fault is not None and (not callable(fault) or iscoroutinefunction(fault)):
        raise invalid_argument("fault", fault, "a blocking function that takes the cluster")
    check_number("repeats", repeats)
    check_number("timeout", timeout)
    subject = _pipeline_of(pipeline, name_of(topic), name_of(output), queue, batches, options)
    if subject.output == subject.topic:
        raise ConfigError(
            f"output={subject.output!r} is also the input topic; choose another", option="output"
        )
    subject.use_formats(formats_of(topic) or formats_of(records), formats_of(output))
    if fault is crash_input_leader:
        fault = partial(crash_input_leader, topic=subject.topic)
    if fault is not None:
        subject.count_repeats()
    if settings.acks != ACKS:
        subject.notes.append(subject.use_acks(settings.acks))
    with closing(subject), open_inputs(records, subject.formats) as inputs, OutsideWriteGuard():
        settings = replace(settings, warmup=inputs.fitting(0, warmup))
        if backlog is not None:
            settings = replace(settings, backlog=inputs.fitting(settings.warmup, backlog))
        measure = partial(_measure, subject, inputs, setup, fault, timeout, repeats)
        if partitions is PARTITIONS:
            result = _with_fitting_partitions(measure, settings, subject.required_partitions)
        else:
            result = measure(settings)
    notes = [
        *inputs.notes,
        *subject.notes,
        *(note for trial in result.trials for note in trial.notes),
    ]
    if load_average() > 1.5 * (os.cpu_count() or 1):
        notes.append("the machine was busy: its load average exceeded its number of CPUs")
    return replace(result, notes=tuple(dict.fromkeys(notes)))


def _measure(
    subject: Pipeline,
    inputs: Inputs,
    setup: Callable[[Cluster], object] | None,
    fault: Callable[[Cluster], object] | None,
    timeout: float,
    repeats: int,
    settings: Settings,
) -> BenchmarkResult:
    """Run all trials, and return their result without its notes."""
    runner = Trials(subject, inputs, settings, setup, fault, timeout)
    try:
        trials, capacities = _repeat(runner, settings, repeats)
    except BenchmarkError as error:
        if not isinstance(error.__cause__, NeedsEventLoop):
            raise
        trials, capacities = _repeat(runner, settings, repeats)  # now with the asyncio API
    return BenchmarkResult(
        name=subject.name,
        settings=settings,
        machine=f"{platform.system()} {platform.machine()}, {os.cpu_count()} CPUs, Python {platform.python_version()}",
        trials=tuple(trials),
        replicas=runner.replicas,
        acks=settings.acks,
        capacities=tuple(capacities),
    )


def _with_fitting_partitions(
    measure: Callable[[Settings], BenchmarkResult], settings: Settings, required: int | None
) -> BenchmarkResult:
    """Measure with the default number of partitions, or with the declared number if that rejects the default.

    Only starting the pipeline shows what `setup` declares, and which of those topics are joined with the input.
    """
    if required is not None:
        return measure(replace(settings, partitions=required))
    try:
        return measure(settings)
    except StreamlogError as error:
        declared = _conflicting_counts(error) - {settings.partitions}
        if len(declared) != 1:
            raise
        conflict = error
    try:
        return measure(replace(settings, partitions=declared.pop()))
    except StreamlogError as error:
        if settings.partitions in _conflicting_counts(error):
            # The input is declared with the default number, so the first conflict was between the user's topics.
            raise conflict from None
        raise


def _conflicting_counts(error: BaseException | None) -> set[int]:
    """Return the numbers of partitions whose difference caused an error, if any."""
    if error is None:
        return set()
    return set(getattr(error, "partition_counts", ())) or _conflicting_counts(error.__cause__)


def _pipeline_of(
    given: Any,
    topic: str | None,
    output: str | None,
    is_queue: bool,
    takes_batches: bool,
    options: dict[str, Any],
) -> Pipeline:
    """Return the pipeline for the arguments of `benchmark_pipeline`, or raise ConfigError."""
    if is_queue and (output is not None or not callable(given)):
        raise ConfigError("queue=True needs a handler, and no output", option="queue")
    if takes_batches and (is_queue or output is not None or not callable(given)):
        raise ConfigError("batches=True needs a handler, and neither output nor queue", option="batches")
    if callable(given):
        kind = JobHandler if is_queue else BatchHandler if takes_batches else Handler
        return kind(given, topic or "input", output, options)
    if options:
        option = next(iter(options))
        raise ConfigError(f"unknown argument {option!r}; only a handler takes further options", option=option)
    parts = [given] if isinstance(given, Streams) else given if isinstance(given, (list, tuple)) else []
    if isinstance(given, str):
        if output is not None:
            raise ConfigError("a query names its own output; omit output", option="output")
        return Queries(given, topic)
    if parts and all(isinstance(part, Streams) for part in parts):
        if output is not None:
            raise ConfigError("a streams application names its own outputs; omit output", option="output")
        return Applications([app.program for app in parts], topic)
    if parts and all(isinstance(part, (str, os.PathLike)) for part in parts):
        if topic is None:
            raise ConfigError("set topic to the name of the topic that the command reads", option="topic")
        return Command(list(map(str, parts)), topic, output)
    allowed = (
        'a Streams application or a list of them, a handler, SQL, or a command such as ["python", "app.py"]'
    )
    raise ConfigError(
        f"invalid pipeline={given!r:.80}: expected {allowed}", option="pipeline", allowed=allowed
    )


def _repeat(runner: Trials, settings: Settings, repeats: int) -> tuple[list[Trial], list[float]]:
    """Return the trials, and the capacity that each search found."""
    if settings.p99_ms is None:
        count = settings.backlog or settings.records_at(settings.rate or 0)
        return [runner.run(count, settings.rate) for _ in range(repeats)], []
    trials: list[Trial] = []

    def measure(rate: float) -> Trial:
        trials.append(runner.run(settings.records_at(rate), rate))
        return trials[-1]

    guess = estimate(runner.run, settings.seconds)
    return trials, [highest_rate(measure, guess, settings.p99_ms, settings.seconds) for _ in range(repeats)]
