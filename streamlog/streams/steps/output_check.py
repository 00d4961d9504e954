"""Apply the error policy to the results that an output would reject, or that its declared class could not read."""

from collections.abc import Callable
from typing import Any

from streamlog.client import serde
from streamlog.client.handles import Handle, check_writable, formats_of, name_of
from streamlog.client.write_check import WriteCheck
from streamlog.errors import InvalidTimestampError, SerializationError
from streamlog.streams.rows.records import OutputRecords
from streamlog.streams.rows.topology import VALUES, upstream_of
from streamlog.streams.steps.evaluation import filled, kept
from streamlog.streams.steps.output_fields import OutputFields
lazy from streamlog.record import Headers
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.rows.batch import RowBatch
lazy from streamlog.streams.rows.topology import Node
lazy from streamlog.streams.tasks.task import Task


class OutputCheck:
    """The checks of one topic of a sink. A batch is checked as a whole, and row by row only if that fails."""

    def __init__(
        self, program: ProgramBuilder, topic: str | Handle, *, checks_keys: bool, checks_values: bool
    ) -> None:
        self.topic = str(name_of(topic))
        formats = formats_of(topic)
        check_writable(formats)
        self._topology = program.topology
        # A query skips failures by default, so it would drop all its rows if they have no keys. It stops instead.
        self._needs_keys = program.hooks.kind == "application"
        self._keys: WriteCheck | None = None
        self._values: WriteCheck | None = None
        self._registered: Any = None
        """The format of the values, if they have a registered schema."""
        self._fields: OutputFields | None = None
        if formats is None:
            if self._needs_keys:  # SQL describes its own results.
                self._fields = OutputFields(lambda: program.cluster, self.topic)
            return
        if checks_keys and formats.key is not serde.BYTES and not isinstance(formats.key, serde.SchemaSerde):
            self._keys = WriteCheck(formats.key, self.topic, "key")
        if checks_values and formats.value is not serde.BYTES:
            self._values = WriteCheck(formats.value, self.topic, "value")
            if isinstance(formats.value, serde.SchemaSerde):
                self._registered = program.format(formats.value, "value")

    def accepts(self, task: Task, records: OutputRecords, values: list[Any] | None = None) -> bool:
        """Return whether all records pass. `values` are the objects that they were encoded from, if any."""
        try:
            task.faults.limits.check(records, self._needs_keys)
            if self._keys is not None:
                self._keys.check_column(records.keys)
            if self._registered is not None:
                for index, data in enumerate(records.values):
                    value = data if values is None else values[index]
                    self._checked_value(value, data, records.headers[index] if records.headers else ())
            elif self._values is not None:
                self._values.check_column(records.values, values)
        except Exception:
            return False
        return True

    def send(self, task: Task, step: Node, rows: RowBatch, records: OutputRecords) -> None:
        """Add the records that pass to the task's output. There is one for each row."""
        if self._fields is not None and (step.format is None or step.format.name == "json"):
            # An aggregate passes on the JSON of its state, in which a decimal has become a string.
            is_computed = records.values is not rows.encoded or any(
                data and data[:1] == b'"' for data in records.values[:1]
            )
            if is_computed and rows.values:
                self._fields.note(rows.values)
        values = None if self._values is None or records.values is rows.encoded else rows.values
        if self.accepts(task, records, values):
            task.sends.append(records)
            return
        task.faults.limits.refresh(self.topic)
        if any(node.is_table and node.parents for node in upstream_of([step])):
            rows = task.origin.attributed(self._without_future_times(task, rows))
        values = rows.values if VALUES in step.asks else values
        headers = list(records.headers or [()] * len(rows))
        keys = list(records.keys)

        def checked(index: int) -> bytes | None:
            key = records.keys[index]
            data = records.values[index]
            if self._keys is not None and key is not None:
                key = keys[index] = self._keys.checked(key, key, self._keys.codec.deserialize)
            data = self._checked_value(data if values is None else values[index], data, headers[index])
            single_record = OutputRecords(
                self.topic, [key], [data], rows.timestamps[index], headers=[headers[index]]
            )
            task.faults.limits.check(single_record, self._needs_keys)
            return data

        failed: set[int] = set()
        column = filled(
            task, lambda done, rest: done.extend(map(checked, rest)), range(len(rows)), rows, step, failed
        )
        (keys, column, headers), passed = kept([keys, column, headers], rows, failed)
        if column:
            own_headers = headers if records.headers else None
            task.sends.append(OutputRecords(self.topic, keys, column, passed.timestamps, headers=own_headers))

    def _without_future_times(self, task: Task, rows: RowBatch) -> RowBatch:
        """Keep one record from the future from failing all updates of a table, which have its batch's newest time."""
        try:
            task.faults.limits.check_times(self.topic, [max(task.wall_ms, *rows.timestamps)])
        except InvalidTimestampError as error:
            is_in_batch = task.committed_ms < rows.newest_ms <= max(task.stream_ms, task.batch_ms)
            if is_in_batch and all(topic in self._topology.inputs for topic in task.plan.sources):
                raise  # the engine retries with fewer records, and applies the policy to that one
            # The record is already part of the state, or of a partial aggregate, so the results are valid.
            task.faults.log.warn("future results", "results get the current time instead: %s", error)
            return rows.with_timestamps([min(time_ms, task.wall_ms) for time_ms in rows.timestamps])
        return rows

    def _checked_value(self, value: Any, data: bytes | None, headers: Headers) -> bytes | None:
        check = self._values
        if check is None or data is None:
            return data
        if self._registered is not None:
            bound = self._registered.bound(self.topic)
            return check.checked(value, data, lambda data: bound.deserialize(data, headers))
        try:
            return check.checked(value, data, serde.decoder_for(check.codec, headers))
        except SerializationError as error:
            if isinstance(value, bytes):
                raise
            try:  # a topic that a function has chosen may have another format than the stream
                return check.serialize(value)
            except SerializationError:
                raise error from error.__cause__


def output_checks(
    program: ProgramBuilder, target: object, checks_keys: bool, checks_values: bool
) -> Callable[[Any], OutputCheck]:
    """Return the function that gives the checks of each topic of a sink. `target` is the argument of `to`."""
    known: dict[str, OutputCheck] = {}

    def check_of(chosen: Any) -> OutputCheck:
        if (name := str(name_of(chosen))) not in known:
            topic = target if isinstance(target, Handle) else chosen
            known[name] = OutputCheck(program, topic, checks_keys=checks_keys, checks_values=checks_values)
        return known[name]

    return check_of
