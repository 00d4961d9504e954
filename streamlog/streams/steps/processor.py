"""Custom steps: `process` for each record, `every` for timers, and `batches` for whole columns.

    def once(record, state):
        if record.value["id"] not in state:
            state.put(record.value["id"], 1, ttl="1h")
            return record

The result of a `process` or timer function is its output: None for nothing, a value for the input's key, a
`(key, value)` pair, a `Record`, or a list or generator of these. Awaitable results are awaited.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import count, repeat
from types import GeneratorType
from typing import Any, Final

from streamlog.client.producing.checks import check_headers
from streamlog.config.durations import duration_ms, format_duration
from streamlog.errors import ConfigError
from streamlog.record import NO_OFFSET, Headers, Record
from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.async_calls import resolved
from streamlog.streams.rows.batch import RowBatch, running_max
from streamlog.streams.rows.classes import field_names
from streamlog.streams.rows.copies import copied, is_read_only
from streamlog.streams.rows.expressions import ColumnFunction, col
from streamlog.streams.rows.formats import Format, computed_keys
from streamlog.streams.rows.signatures import check_signature
from streamlog.streams.rows.topology import EACH, EVERY, PROCESS, VALUES, Node, Operate, StoreSpec
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.key_types import key_decoder
from streamlog.streams.steps.repartition import settled
from streamlog.streams.steps.state import State, apply_calls
from streamlog.streams.steps.typedefs import AnyStream
from streamlog.streams.tasks.watermarks import clock_key
from streamlog.values.keys import NULL_KEY, written_key
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.tasks.intake import RecordLocations
lazy from streamlog.streams.tasks.progress import TimeProgress
lazy from streamlog.streams.tasks.task import Task

type Output = tuple["bytes | None", Value, int, int, Headers]
"""A row's key, value, timestamp, position in the batch, and headers."""
TICKS_MAX: Final = 1_000
"""After a gap, such as a suspended computer or a timestamp from 1970, a timer fires for this many intervals."""


def _outputs(
    result: Value, key: bytes | None, timestamp: int, position: int, headers: Headers
) -> list[Output]:
    """Convert a function's result to rows. The other arguments describe its input, and are the defaults."""
    if result is None:
        return []
    if isinstance(result, (list, GeneratorType)):
        # A generator may change a value after yielding it.
        outputs = result if isinstance(result, list) else map(copied, result)
        return [row for output in outputs for row in _outputs(output, key, timestamp, position, headers)]
    if isinstance(result, Record):
        key = None if result.key is None else written_key(result.key)
        # A copy of a consumed record that has no headers has had them removed.
        if result.headers is not headers and (result.headers != () or result.offset != NO_OFFSET):
            headers = check_headers(result.headers or ())
        return [
            (key, result.value, result.timestamp if result.timestamp >= 0 else timestamp, position, headers)
        ]
    if isinstance(result, tuple) and len(result) == 2:
        key, result = None if result[0] is None else written_key(result[0]), result[1]
    return [(key, result, timestamp, position, headers)]


def _rows(outputs: Sequence[Output]) -> RowBatch | None:
    """Convert outputs to columns."""
    if not outputs:
        return None
    keys, values, timestamps, order, headers = (list(column) for column in zip(*outputs, strict=True))
    return RowBatch(keys, values, None, timestamps, order, headers=headers if any(headers) else None)


def _state_spec(program: ProgramBuilder, name: str) -> StoreSpec:
    """Declare the store of a function's state."""
    program.results[name] = _values_of_entries
    return StoreSpec(name, program.format("json", "value").exact, program.format("str", "key"))


def _values_of_entries(entries: list[Any]) -> list[Any]:
    return [None if entry is None else entry[0] for entry in entries]


class _Processor:
    """The operator of one `process` step in one task."""

    def __init__(self, task: Task, node: Node, function: Callable[..., Any], key_format: Format) -> None:
        self._task, self._node, self._function, self._key_format = task, node, function, key_format
        self._state = None if node.store is None else State(task.store(node.store))

    def __call__(self, rows: RowBatch) -> RowBatch | None:
        task, state, function, decode_key = (
            self._task,
            self._state,
            self._function,
            key_decoder(self._key_format),
        )
        rows = task.owned(self._node, rows)
        keys, timestamps, order = rows.keys, rows.timestamps, rows.order
        all_headers = rows.headers or [()] * len(rows)
        decodable: list[Any] = self._key_format.decodable(rows)
        keeps_bytes = (
            self._key_format.base.is_binary
            or self._key_format.is_declared
            or self._key_format.numbers is not None
        )
        try:
            origins: RecordLocations | list[Any] = task.origin.records(order)
        except KeyError:  # a timer or a watermark produced the rows, in a batch without records
            origins = []

        def call(index: int, value: Any) -> list[Output]:
            key, timestamp, headers = keys[index], timestamps[index], all_headers[index]
            shown_key = None if key is None else decode_key(decodable[index])
            if origins:
                columns, at = origins[index]
                topic, partition, offset = columns.topic, columns.partition, columns.offsets[at]
            else:
                topic, partition, offset = "", task.partition, NO_OFFSET
            record = Record(topic, partition, offset, timestamp, shown_key, value, headers)
            result = function(record) if state is None else function(record, state)
            outputs = (
                [] if result is None else _outputs(resolved(result), key, timestamp, order[index], headers)
            )
            if keeps_bytes and key is not None and outputs:  # an unchanged key keeps its bytes
                plain = written_key(shown_key)
                return [(key, *output[1:]) if output[0] == plain else output for output in outputs]
            return outputs

        def fail(index: int, error: Exception) -> None:
            if origins:
                task.judge(order[index], error, self._node)
            else:
                task.faults.judge_tick(task.partition, timestamps[index], error, str(self._node))

        times = timestamps if state is None else running_max(timestamps, max(state.now_ms, task.committed_ms))
        # A wrong clock must not expire entries.
        if state is not None and times and times[-1] > task.ceiling_ms:
            times = [min(time, max(task.ceiling_ms, state.now_ms)) for time in times]
        return _rows(apply_calls(state, zip(times, count(), rows.shown), call, fail))


def process(stream: AnyStream, function: Callable[..., Value], store: str | None, value: object) -> AnyStream:
    """Add `stream.process(function, store="seen")` to the topology."""
    if not callable(function):
        raise ConfigError(
            f"invalid process({function!r:.80}): expected a function of (record), or of (record, state) with "
            "store=...",
            option="process",
            value=repr(function)[:80],
            allowed="a function",
        )
    if store is None:
        check_signature(function, "process", ["record"], "; with store='name' it also gets a state")
    else:
        check_signature(function, "process", ["record", "state"])
        stream = settled(stream)
    program, key_format = stream.program, stream.key_format
    format = None if value is None else program.format(value, "value")
    node: Node = program.add(
        Node(
            PROCESS,
            [stream.node],
            lambda task: _Processor(task, node, function, key_format),
            detail=getattr(function, "__name__", repr(function)),
            functions=[function],
            asks=[VALUES, EACH],
            passes=[EACH],
            store=None if store is None else _state_spec(program, store),
            arguments=described(store=store, value=format),
            modifies=not is_read_only(function),
        )
    )
    return program.stream(node, computed_keys(key_format), format, is_moved=True)


class Timer:
    """Calls a function at the end of each interval, in one task. The ticks of a failed batch are repeated."""

    def __init__(
        self, task: Task, spec: StoreSpec | None, function: Callable[..., Value], every_ms: int, is_wall: bool
    ) -> None:
        self._task, self._function = task, function
        self._every_ms, self._is_wall = every_ms, is_wall
        self.key = clock_key(f"{getattr(function, '__name__', '')} {every_ms} {is_wall}")
        """Its key in `TimeProgress.timers`. With another name or interval, it starts a new schedule."""
        self.due_ms: int | None = None
        self.is_unsaved = False
        """Whether the first interval has started since the last commit."""
        self.kept_ms: int | None = None
        """The time of the next tick, as of the last committed batch."""
        self._state = None if spec is None else State(task.store(spec))

    def is_due(self, wall_ms: int) -> bool:
        """Return whether a tick is due. The first call starts the first interval."""
        now_ms = wall_ms if self._is_wall else self._task.stream_ms
        if self.due_ms is None and now_ms >= 0:
            self.due_ms = self.kept_ms = now_ms + self._every_ms
            self.is_unsaved = True
        if self.due_ms is None or self.due_ms > now_ms:
            return False
        self.due_ms += max(0, (now_ms - self.due_ms) // self._every_ms - TICKS_MAX + 1) * self._every_ms
        return True

    def restore(self, inputs: Iterable[TimeProgress], wall_ms: int) -> None:
        """Resume the committed schedule. Of the ticks that were missed meanwhile, only the last one remains."""
        saved = [progress.timers[self.key] for progress in inputs if self.key in progress.timers]
        if saved and self.due_ms is None:
            missed = max(0, (wall_ms - max(saved)) // self._every_ms) if self._is_wall else 0
            self.resume(max(saved) + missed * self._every_ms)

    def resume(self, kept_ms: int | None) -> None:
        """Resume the schedule of the timer whose batch failed."""
        self.due_ms = self.kept_ms = kept_ms

    def commit(self) -> None:
        self.kept_ms, self.is_unsaved = self.due_ms, False

    def __call__(self, *_: object) -> RowBatch | None:
        task, state, function = self._task, self._state, self._function
        ticks: list[int] = []
        while self.is_due(task.wall_ms) and self.due_ms is not None:
            ticks.append(self.due_ms)
            self.due_ms += self._every_ms
        if not ticks:
            return None

        def call(index: int, now_ms: int) -> list[Output]:
            result = function(now_ms) if state is None else function(now_ms, state)
            return _outputs(resolved(result), None, now_ms, task.last_order, ())

        def fail(index: int, error: Exception) -> None:
            task.faults.judge_tick(
                task.partition, ticks[index], error, getattr(function, "__name__", "function")
            )

        times = running_max(
            repeat(task.stream_ms, len(ticks)) if self._is_wall else ticks,
            0 if state is None else max(state.now_ms, task.committed_ms),
        )
        return _rows(apply_calls(state, zip(times, count(), ticks), call, fail))


def every(
    program: ProgramBuilder, interval: object, store: str | None, time: str, function: Callable[..., Value]
) -> AnyStream:
    """Add `@app.every("10s", store="last-seen")` to the topology."""
    every_ms = duration_ms(interval, "every", least_ms=1)
    if time not in ("wall", "stream"):
        raise ConfigError(
            f"invalid every(..., time={time!r}): expected 'wall' or 'stream'",
            option="time",
            value=time,
            allowed="'wall', 'stream'",
        )
    check_signature(function, "every", ["now_ms"] if store is None else ["now_ms", "state"])
    stores = program.topology.stores
    parent = next((node for node in program.topology.nodes if node.topic is not None), None)
    if parent is None:
        raise ConfigError(
            f"every({interval!r}) needs a source, because a timer runs for each input partition; call "
            "app.stream(topic) first",
            option="every",
            value=repr(interval),
            allowed="after app.stream(topic)",
        )
    spec = None
    if store in stores:
        parent = stores[store][1]
        if parent.kind not in (PROCESS, EVERY):
            raise ConfigError(
                f"every(..., store={store!r}): that store belongs to {parent!r}, but a timer can only share the "
                f"store of process(function, store=...). To read it, call app.store({store!r}) in the function",
                option="store",
                value=store,
                allowed="the store of a process",
            )
    elif store is not None:  # the timer owns the store until a `process` step declares it
        spec = _state_spec(program, store)

    def open(task: Task) -> Operate:
        timer = Timer(task, None if store is None else stores[store][0], function, every_ms, time == "wall")
        task.timers.append(timer)
        return timer

    name = getattr(function, "__name__", "function")
    node = program.add(
        Node(
            EVERY,
            [parent],
            open,
            detail=f"{format_duration(every_ms)}, {name}",
            functions=[function],
            ticks=True,
            passes=[],
            store=spec,
            arguments=described(store=store, time=time),
        )
    )
    return program.stream(node, program.format("str", "key"), None, is_moved=True)


class Batch(Mapping[str, list[Any]]):
    """The records of a batch as columns. `batch["ms"]` is the field `ms` of each value.

    Iterating gives the field names of the first value, and `len(batch)` is the number of records.
    """

    def __init__(self, rows: RowBatch, key_format: Format, task: Task) -> None:
        self._rows, self._key_format, self._task = rows, key_format, task

    def __getitem__(self, field: str) -> list[Any]:
        return ColumnFunction(col[field], "batches").of(self._rows.shown)

    def __iter__(self) -> Iterator[str]:
        first: Any = next(iter(self._rows.shown), {})
        kind: Any = type(first)
        return iter(first if isinstance(first, dict) else field_names(kind))

    def __len__(self) -> int:
        return len(self._rows)

    @property
    def records(self) -> list[Any]:
        """The whole values."""
        return self._rows.shown

    @property
    def timestamps(self) -> list[int]:
        """The timestamps, in milliseconds since the epoch."""
        return self._rows.timestamps

    @property
    def record_keys(self) -> list[Any]:
        """The decoded keys."""
        keys = self._key_format.decodable(self._rows)
        if self._key_format.is_computed:
            decode = key_decoder(self._key_format)
            return [None if key is None else decode(key) for key in keys]
        if self._key_format.is_text and NULL_KEY in keys:
            keys = [None if key == NULL_KEY else key for key in keys]
        return self._key_format.decode(keys)

    @property
    def stored_keys(self) -> list[bytes | None]:
        """The keys as bytes."""
        return self._rows.keys

    @property
    def read_from(self) -> RecordLocations:
        """The input record of each value, as its columns and its index in them."""
        return self._task.origin.records(self._rows.order)


def batches(
    stream: AnyStream,
    function: Callable[[Batch], Value],
    value: object,
    *,
    is_by_row: bool = False,
) -> AnyStream:
    """Add `stream.batches(function)` to the topology.

    Args:
        stream: The input.
        function: The function that returns one result for each record.
        value: The format of the results, or None.
        is_by_row: Whether the function may get a batch in any number of chunks.
    """
    program = stream.program
    format = None if value is None else program.format(value, "value")

    def open(task: Task) -> Operate:
        def operate(rows: RowBatch) -> RowBatch:
            given = _with_own_columns(task.owned(node, rows)) if node.modifies else rows
            result = resolved(function(Batch(given, stream.key_format, task)))
            if isinstance(result, Mapping):
                columns = [_as_list(column) for column in result.values()]
                result = [dict(zip(result, row, strict=True)) for row in zip(*columns, strict=True)]
            results = _as_list(result)
            if len(results) != len(rows):
                raise ConfigError(
                    f"{node!r} got {len(rows)} records and returned {len(results)} results; it must return one "
                    "result for each record",
                    option="batches",
                    value=len(results),
                    allowed=f"{len(rows)} results",
                )
            return rows.with_values(results)

        return operate

    name = getattr(function, "__name__", "function")
    node = program.add(
        Node(
            "batches",
            [stream.node],
            open,
            detail=name,
            functions=[function],
            asks=[VALUES],
            passes=[EACH],
            is_by_row=is_by_row,
            arguments=described(value=format),
            modifies=not is_read_only(function),
        )
    )
    return program.stream(node, stream.key_format, format, stream.is_moved)


def _with_own_columns(rows: RowBatch) -> RowBatch:
    """Return the rows with new lists as their columns, which a function may sort or assign to."""
    return RowBatch(
        lambda: list(rows.keys), list(rows.shown), None, lambda: list(rows.timestamps), lambda: rows.order
    )


def _as_list(column: Value) -> list[Value]:
    """Convert an iterable, or a NumPy, pandas, Polars or PyArrow column, to a list of Python values."""
    for name in ("tolist", "to_list", "to_pylist"):
        if hasattr(column, name):
            return list(getattr(column, name)())
    return list(column)


__all__ = ["Batch", "State", "batches", "every", "process"]
