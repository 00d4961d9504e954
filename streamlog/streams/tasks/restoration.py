"""Restore a task's stores from their checkpoints and logs, up to the last committed record."""

from bisect import bisect_left
from collections.abc import Callable, Mapping
from itertools import compress
from typing import Final

from streamlog.client.consuming.consumer import Consumer, keep_resent_copies
from streamlog.client.groups.resent_copies import columns_for
from streamlog.client.services.internals import runtime_of
from streamlog.columns import FIELDS
from streamlog.errors import StreamProcessingError
from streamlog.errors.schemas import is_fault_of_record
from streamlog.errors.wording import plural
from streamlog.record import TopicPartition
from streamlog.runtime import WARNING, Logger
from streamlog.streams.rows.formats import Format
from streamlog.streams.tasks.checkpoint import BLOCK_RECORDS, Checkpoints, LoggedStore
from streamlog.streams.tasks.replaced_rows import ReplacedRows
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.columns import Columns
lazy from streamlog.streams.program import Program
lazy from streamlog.streams.tasks.store import Store
lazy from streamlog.streams.tasks.task import Task

LOOK_MS: Final = 10


def restore(
    program: Program,
    cluster: Cluster,
    task: Task,
    consumer: Consumer,
    checkpoints: Checkpoints,
    first_offsets: Mapping[TopicPartition, int],
) -> dict[str, LoggedStore]:
    """Fill a task's stores. A store that is already filled catches up with what other processes have written.

    A table without a changelog is read from its source topic, up to the committed offset. `first_offsets` has
    that offset for the partitions that the consumer has already read past it. So is a table whose changelog is still
    empty, because an earlier version did not need one.
    """

    def committed(place: TopicPartition) -> int:
        return first_offsets[place] if place in first_offsets else int(consumer.position(place))

    folds = task.folds
    for node in task.plan.nodes:
        if (spec := getattr(node, "replaced_rows", None)) is not None:
            place = TopicPartition(program.log_topic(spec), task.partition)
            fold = folds.setdefault(spec.name, LoggedStore(spec, ReplacedRows(), place))
            await_end(cluster, place)
            _read_log(program, cluster, fold, consumer, None, None)
        if node.store is None:
            continue
        topic = node.store.source_topic
        place = TopicPartition(program.log_topic(node.store), task.partition)
        before = folds.get(node.store.name)
        fold = folds[node.store.name] = before or LoggedStore(node.store, task.store(node.store), place)
        if topic is None:
            await_end(cluster, place)
        until = None if topic is None else committed(place)
        _read_log(program, cluster, fold, consumer, checkpoints if before is None else None, until)
        source = node.parents[0].topic if node.store.table_topic and topic is None else None
        if (
            source is not None
            and fold.time_ms < 0
            and (until := committed(TopicPartition(source, task.partition)))
        ):
            table = LoggedStore(node.store, fold.store, TopicPartition(source, task.partition))
            _read_log(program, cluster, table, consumer, checkpoints, until)
            fold.seed = list(fold.store.records(BLOCK_RECORDS))
    return folds


def _read_log(
    program: Program,
    cluster: Cluster,
    fold: LoggedStore,
    consumer: Consumer,
    checkpoints: Checkpoints | None,
    until: int | None,
) -> None:
    """Apply a changelog up to its end, or a table's topic up to the offset `until`."""
    place = fold.place
    fold.wall_ms, fold.ahead_ms = runtime_of(cluster).clock.wall_ms(), program.ahead_ms
    undecodable: dict[bytes | None, tuple[int, Exception]] = {}
    with keep_resent_copies(cluster.consumer(stop_at_end=True)) as reader:
        first = reader.beginning_offsets([place])[place]
        end = reader.end_offsets([place])[place] if until is None else until
        if checkpoints is not None:
            fold.next_offset = checkpoints.load(fold, first, end)
        fold.next_offset = max(first, fold.next_offset)
        fold.until_offset = end
        if fold.next_offset < end:
            reader.assign([place])
            reader.seek(place, fold.next_offset)
        while fold.next_offset < end and not reader.at_end:
            consumer.note_alive()  # restoring a large store can exceed the group's poll interval
            for columns in reader.poll_columns(1.0, fields=Format.fields if until is None else FIELDS):
                if columns.offsets[-1] >= end:
                    columns = columns.between(0, bisect_left(columns.offsets, end))
                if until is None:
                    fold.restore(columns)
                else:
                    errors: dict[int, Exception] = {}
                    take_rows(program.name, fold.store, columns, errors.__setitem__)
                    if errors or undecodable:
                        _keep_latest(undecodable, columns, errors)
                fold.grown += len(columns)
                for offset, timestamp in zip(columns.offsets, columns.timestamps or [], strict=True):
                    if timestamp > fold.time_ms:
                        fold.note_age(offset, timestamp)
            fold.next_offset = reader.position(place)
        fold.next_offset = max(fold.next_offset, end)
    if undecodable:
        _apply_error_policy(program, fold, list(undecodable.values()))


def _keep_latest(
    undecodable: dict[bytes | None, tuple[int, Exception]], columns: Columns, errors: dict[int, Exception]
) -> None:
    """Update the offset and error of each key whose latest record cannot be decoded."""
    for key, offset in zip(columns.keys or (), columns.offsets, strict=True):
        if offset in errors:
            undecodable[key] = offset, errors[offset]
        else:
            undecodable.pop(key, None)


def _apply_error_policy(program: Program, fold: LoggedStore, failures: list[tuple[int, Exception]]) -> None:
    """Raise for the rows that a table would lack, unless the policy skips them. They get no second dead letter."""
    (offset, error), place, options = failures[0], fold.place, program.options
    step = f"the restoration of table {fold.spec.name!r}"
    problem = f"record {offset} of {place} failed in {step}: {type(error).__name__}: {error}"
    if options.on_error == "raise" and options.dead_letters is None and program.hooks.kind == "application":
        raise StreamProcessingError(
            f"{problem}; read it with a format that fits, or set on_error='skip' to load the table without it",
            topic=place.topic,
            partition=place.partition,
            offset=offset,
            step=step,
        ) from error
    skipped = plural(len(failures), "record")
    Logger("streamlog.streams").log(WARNING, "%s: skipped %s; %s", program.subject, skipped, problem)


def await_end(cluster: Cluster, place: TopicPartition) -> None:
    """Wait until no transaction is open before the current end of a changelog.

    The last transaction of the task's previous owner can be committed, and its offsets can be visible, before
    its marker reaches the changelog.
    """
    end = cluster.topic(place.topic)[place.partition].high_watermark
    if end == 0:
        return
    waiter = runtime_of(cluster).waiter()
    with cluster.consumer(isolation_level="read_committed") as reader:
        while reader.end_offsets([place])[place] < end:
            waiter.wait(LOOK_MS)


def take_rows(
    application: str, store: Store, columns: Columns, judge: Callable[[int, Exception], None] | None = None
) -> int:
    """Apply records from a table's source topic, and return how many were dropped for having no key.

    `judge` is called with the offset and the error of each record that cannot be decoded. Without it, such
    records are ignored: the application must have skipped them, or it would not have committed a later offset.
    """
    columns = store.format.self_contained(columns_for(application, columns))
    keys = columns.keys or []
    values = columns.values or []
    timestamps = columns.timestamps or []
    offsets = columns.offsets
    missing = keys.count(None)
    if missing:
        has_key = [key is not None for key in keys]
        keys = list(compress(keys, has_key))
        values = list(compress(values, has_key))
        timestamps = list(compress(timestamps, has_key))
        offsets = list(compress(offsets, has_key))
    if not keys:
        return missing
    try:
        decoded = store.format.decode(values)
    except Exception:
        decoded = []
        valid = []
        for offset, value in zip(offsets, values, strict=True):
            try:
                decoded += store.format.decode([value])
            except Exception as error:
                if not is_fault_of_record(error):
                    raise
                if judge is not None:
                    judge(offset, error)
                valid.append(False)
            else:
                valid.append(True)
        keys = list(compress(keys, valid))
        values = list(compress(values, valid))
        timestamps = list(compress(timestamps, valid))
    if keys:
        store.restore_decoded(keys, decoded, values, timestamps)
    return missing
