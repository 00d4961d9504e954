"""The rules of `Topic.update`, whose loop is in `row_commits`.

Unlike `transact`, it works on several brokers, because its commit names only the partition of the row.

Invariant: after `add_partitions`, the key's former partition may have accepted an update that is not visible yet. The
caller first gets a conflict from that leader, which reports one only when its whole log is replicated.
"""

from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from inspect import iscoroutine
from typing import Any

from msgspec.structs import replace

from streamlog.broker.requests.commits import Commit, RowConditions, table_read
from streamlog.client.cluster_core import backend_of
from streamlog.client.handles import DELETE
from streamlog.client.topics.row_commits import Change, RowCommits, RowState, Work
from streamlog.errors import ConfigError, StreamlogTimeoutError, VersionConflictError
from streamlog.errors.wording import invalid_argument
lazy from streamlog.client.cluster_core import ClusterCore
lazy from streamlog.client.services.conflict_lines import Place
lazy from streamlog.client.topics.table_rows import CurrentRow
lazy from streamlog.client.topics.topic_records import TopicRecords
lazy from streamlog.record import Record


class RowUpdate(RowCommits):
    """The state of one call.

    Attributes:
        value: The argument for the function after `advance`, and its result after `propose`.
    """

    _row: RowState

    def __init__(
        self,
        records: TopicRecords,
        key: Any,
        function: Callable[..., Any],
        default: Any,
        renew: bool | None,
        place: Place,
    ) -> None:
        self._records = records
        self._rows = records.rows
        super().__init__(records.cluster, place)
        self._given_key = key
        self._function = function
        self._default = default
        self._renew = renew
        self._key = self._rows.canonical_key(key)
        self._partitions = self._rows.updated_partitions
        self._awaited: set[int] = set()
        """The former partitions that have been waited for."""
        self.value: Any = None

    @property
    def has_row(self) -> bool:
        """Whether `value` is that of a stored row, and not the default."""
        return self._row.stored.row is not None

    @property
    def has_changes(self) -> bool:
        """Whether the last result was written, once `advance` has returned True."""
        return self.work is not None and bool(self.work.changes)

    def run(self) -> Any:
        """Drive the update in this thread, and return the new value."""
        while not self.advance():
            result = self._function(self.value)
            if iscoroutine(result):
                result.close()
                raise invalid_argument("function", repr(self._function), "a function that is not async")
            self.propose(result)
        return self.value

    def _begin(self) -> Work:
        work = Work(self.pause)
        self._row = work.row(self._rows, self._key)
        row = self._row.stored.row
        self.value = _fresh(self._default) if row is None else self._rows.value_of(row)
        return work

    def propose(self, value: Any) -> None:
        """Accept the function's result, without blocking. Raise ConfigError for None, unless it was given no row."""
        self.attempts.end()
        if value is None and (self.has_row or self._default is not None):
            raise missing_result_error("update()", self._function, self._given_key, self._rows.topic)
        self.value = None if value is DELETE else value

    def _commit(self, work: Work) -> bool:
        state = self._row
        if state.written is None:  # serializing may block, so `propose` cannot do it
            row = state.stored.row
            record = self._rows.with_foreign_fields(
                row, self._records.serialized(self.value, self._given_key, None)
            )
            if self._renew is False and row is not None and record.value is not None:
                record = replace(record, timestamp=row.timestamp)
            if self._needs_write(state.stored, record):
                work.changes.append(Change(record, state))
            state.written = record
        return super()._commit(work)

    def _needs_write(self, current: CurrentRow, record: Record) -> bool:
        """Return whether storing a record has an effect, if only on the row's expiry."""
        stored_value = None if current.latest is None else current.latest.value
        if record.value != stored_value:
            return True
        if stored_value is None:
            return False
        if current.row is None:
            return True  # the equal row has expired
        return bool(self._renew and self._rows.replica.limits.expired_times(current.found.views))

    def _address(self, commit: Commit) -> bool:
        """Restrict a commit to the row's partition, once the key's former partitions have been waited for."""
        record, current = self._row.written, self._row.stored
        assert record is not None and commit.rows is not None
        number = commit.entries[0][1] if commit.entries else self.writer.place(record, None, None)[1]
        if number >= len(current.found.views):
            self.pause("the number of partitions is changing")
            return False
        [read] = commit.rows.reads
        read.ends = [read.ends[number]]
        commit.partition = read.topic, number
        return not (commit.entries and self._await_former_partitions(current, number))

    def _await_former_partitions(self, current: CurrentRow, number: int) -> bool:
        """Wait for the partitions in which the key may have been, and return whether there were any."""
        topic, found = self._rows.topic, current.found
        count = len(found.views)
        former = set(range(self._partitions)) if self._partitions < count else set()
        if current.latest is not None and current.latest.partition not in self._awaited:
            former.add(current.latest.partition)
        former.discard(number)
        for other in sorted(former):
            read = table_read(topic, found.topic_id, found.views, [self._key], only=other)
            rows = RowConditions([read], [], self.attempts.ticket, is_outdated=True)
            with suppress(VersionConflictError):
                self.writer.commit(Commit([], rows=rows, partition=(topic, other)))
        self._awaited |= former
        self._partitions = self._rows.updated_partitions = count
        return bool(former)

    def _limit_error(self, reason: str) -> StreamlogTimeoutError | None:
        if self.attempts.left_ms > 0:
            return None
        return StreamlogTimeoutError(
            f"the row {self._given_key!r:.80} of {self._rows.topic!r} was not updated within "
            f"{self.attempts.timeout_ms} ms, because {reason}",
            topic=self._rows.topic,
            timeout_ms=self.attempts.timeout_ms,
            indefinite=False,
        )


def check_timestamp_type(cluster: ClusterCore, topic: str, call: str) -> None:
    """Raise ConfigError if a call must keep the timestamps of rows, and the broker would replace them."""
    if backend_of(cluster).topic_config(topic).message_timestamp_type == "LogAppendTime":
        raise ConfigError(
            f"{call} cannot keep a row's timestamp, because {topic!r} has "
            'message_timestamp_type="LogAppendTime"; give the table "CreateTime"',
            option="message_timestamp_type",
            value="LogAppendTime",
            allowed="CreateTime",
        )


def missing_result_error(call: str, function: object, key: object, topic: str) -> ConfigError:
    """Return the error for a function that has returned None for a row."""
    return ConfigError(
        f"the function of {call} returned None for the row {key!r:.80} of {topic!r}, so it was not written; "
        "return the row, or streamlog.DELETE to delete it",
        option="function",
        value=repr(function),
        allowed="a function that returns the new value or streamlog.DELETE",
        is_mistake=True,
    )


def _fresh(default: Any) -> Any:
    """Copy a default, which the function may change in place and then get again. A sentinel keeps its identity."""
    if default is None or type(default) is object:
        return default
    try:
        return deepcopy(default)
    except TypeError:  # such as a read-only view of a dict
        return default
