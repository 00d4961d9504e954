"""One call of `Topic.update`. The blocking and asyncio methods drive it, and do the waiting and calling themselves.

    read the row --> call the function --> read it again --the same--> send --accepted--> done
                            ^------------------changed--+ ^---conflict--+

The second read keeps the range that the leader checks short, however slow the function is. It also sees the key's
other partitions and spellings, which the leader does not.

Invariants:
 1. A batch is sent only if no record of its key that the caller has read past is undecided, except for claims.
 2. Only a conflict leads to another batch. After any other error, the `Appender` resends the same one or raises.
 3. After `add_partitions`, the key's former partition may have accepted an update that is not visible yet. The caller
    first gets a conflict from that leader, which reports one only when its whole log is replicated.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from inspect import iscoroutine
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from streamlog.broker.requests.update_batches import OUTDATED, RowCondition, update_batch
from streamlog.client.cluster_core import component_of, runtime_of
from streamlog.client.handles import DELETE
from streamlog.client.producing.producer import backend_of, place_alone
from streamlog.client.producing.watched_topics import Write, report, watchers
from streamlog.client.services.appender import Appender
from streamlog.client.services.conflict_lines import Lines, Place
from streamlog.client.services.record_sizes import explained
from streamlog.client.topics.attempts import Attempts
from streamlog.client.topics.stored_rows import Found
from streamlog.client.topics.table_replica import replica_of
from streamlog.errors import ConfigError, RecordTooLargeError, StreamlogTimeoutError, VersionConflictError
from streamlog.errors.wording import invalid_argument
from streamlog.record import RecordMetadata

if TYPE_CHECKING:
    from streamlog.broker.requests.api import Produced
    from streamlog.client.producing.producer import Producer
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.client.topics.table_rows import CurrentRow
    from streamlog.client.topics.topic_records import TopicRecords
    from streamlog.record import Record

CLAIM_CONFLICTS: Final = 2
"""The number of conflicts after which a caller claims its key."""


class RowUpdate:
    """The state of one call.

    Attributes:
        key: The canonical key.
        value: The argument for the function if `needs_call`, and otherwise its last result.
        needs_call: Whether the driver must call the function and pass its result to `propose`.
        pause_ms: The time that the driver must wait before the next step.
        attempts: The conflicts so far, and the deadline.
    """

    def __init__(
        self,
        cluster: ClusterClients,
        records: TopicRecords,
        producer: Producer,
        key: Any,
        function: Callable[[Any], Any],
        default: Any,
        renew: bool | None = None,
    ) -> None:
        self._cluster = cluster
        self._records = records
        self._rows = records.rows
        self._producer = producer
        self._given_key = key
        self._function = function
        self._default = default
        self._renew = renew
        self._runtime = runtime_of(cluster)
        self.attempts = Attempts(self._runtime, producer.config.delivery_timeout_ms)
        self._basis: CurrentRow | None = None
        """The row that the function was last given."""
        self._proposed: Record | None = None
        self._has_claimed = False
        self._partitions = self._rows.updated_partitions
        self._awaited: set[int] = set()
        """The partitions that have been waited for (invariant 3)."""
        self.key = self._rows.canonical_key(key)
        self.value: Any = None
        self.needs_call = False
        self.pause_ms = 0
        if renew is False:
            self._check_timestamp_type()

    def _check_timestamp_type(self) -> None:
        topic = self._rows.topic
        if backend_of(self._producer).buffer_of(topic).topic_config.message_timestamp_type == "LogAppendTime":
            raise ConfigError(
                f"update(renew=False) cannot keep a row's timestamp, because {topic!r} has "
                'message_timestamp_type="LogAppendTime"; give the table "CreateTime", or omit renew',
                option="renew",
                value=False,
                allowed="True or None on a topic with LogAppendTime",
            )

    def run(self) -> Any:
        """Drive the update in this thread, and return the new value."""
        while not self.attempts.conflicts:
            if self._advance():
                return self.value
        place = Place(self._runtime.waiter())
        try:
            return self._run_in_line(place)
        finally:
            place.leave()

    def _run_in_line(self, place: Place) -> Any:
        while True:
            place.join(
                component_of(self._cluster, Lines), self.attempts.ticket, [(self._rows.topic, self.key)]
            )
            while place.wait(self.attempts.claim_ms(0)):
                self._check_deadline("earlier calls were still updating it")
                self.restart()
            if self._advance():
                return self.value

    def _advance(self) -> bool:
        if self.needs_call:
            result = self._function(self.value)
            if iscoroutine(result):
                result.close()
                raise invalid_argument("function", repr(self._function), "a function that is not async")
            self.propose(result)
        elif self.pause_ms:
            self._runtime.waiter().wait(self.pause_ms)
        return self.step()

    def propose(self, value: Any) -> None:
        """Accept the function's result. Raise ConfigError for None, unless the function was given no row."""
        assert self._basis is not None
        if value is None and (self._basis.row is not None or self._default is not None):
            raise ConfigError(
                f"the function of update() returned None for the row {self._given_key!r:.80} of "
                f"{self._rows.topic!r}, so nothing was written; return the row, or streamlog.DELETE to delete it",
                option="function",
                value=repr(self._function),
                allowed="a function that returns the new value or streamlog.DELETE",
                is_mistake=True,
            )
        self.value = None if value is DELETE else value
        self._proposed = None
        self._has_claimed = False

    def restart(self) -> None:
        """Discard the row that was read, after the driver has waited for its turn."""
        self._basis = None
        self.needs_call = False

    def step(self) -> bool:
        """Continue as far as possible without the driver. Return whether the new row is stored."""
        basis = self._basis
        if self.needs_call:
            assert basis is not None
            record = self._records.serialized(self.value, self._given_key, None)
            self._proposed = self._rows.with_foreign_fields(basis.row, record)
            self.attempts.end()
        self.needs_call = False
        self.pause_ms = 0
        current = self._rows.for_update(self.key, self.attempts.ticket)
        if current.found.is_undecided:
            self._pause("a transaction that is still open has written to it")
            return False
        if basis is not None:
            if basis.row == current.row:
                return not self._needs_write(current) or self._send(current, is_outdated=False)
            if not self._has_claimed:
                if self.attempts.conflicts >= CLAIM_CONFLICTS:
                    return self._send(current, is_outdated=True)
                self._note_conflict()
        self._basis = current
        self.attempts.begin()
        self.value = self._value_of(current)
        self.needs_call = True
        return False

    def _value_of(self, current: CurrentRow) -> Any:
        return _fresh(self._default) if current.row is None else self._rows.value_of(current.row)

    def _needs_write(self, current: CurrentRow) -> bool:
        """Return whether storing the proposed record has an effect, if only on the row's expiry."""
        assert self._proposed is not None
        stored_value = None if current.latest is None else current.latest.value
        if self._proposed.value != stored_value:
            return True
        if stored_value is None:
            return False
        if current.row is None:
            return True  # the equal row has expired
        limits = replica_of(self._cluster, self._rows.topic).limits
        if self._renew is False or not limits.expired_times(current.found.views):
            return False
        if self._renew is None:  # renewing a session and failing to take a lock look the same
            raise ConfigError(
                f"update() left the row {self._given_key!r:.80} of {self._rows.topic!r} unchanged, and that "
                "table's rows expire; pass renew=True to restart the row's retention, or renew=False to keep its expiry",
                option="renew",
                allowed="True or False",
                is_mistake=True,
            )
        return True

    def _send(self, current: CurrentRow, *, is_outdated: bool) -> bool:
        """Send the proposed record, and return whether it is stored. An outdated one only claims the key."""
        record = self._proposed
        assert record is not None
        found = current.found
        buffer, number, timestamp_ms = place_alone(self._producer, record, None, None)
        if buffer.count != len(found.views):
            self._pause("the number of partitions is changing")
            return False
        if self._await_former_partitions(current, number, timestamp_ms):
            return False
        if self._renew is False and current.row is not None and record.value is not None:
            timestamp_ms = current.row.timestamp
        timestamp_ms = later_timestamp(current, number, timestamp_ms)
        claim_ms = self.attempts.claim_ms(CLAIM_CONFLICTS)
        read_offset = OUTDATED if is_outdated else found.views[number].high_watermark
        try:
            produced = self._append(found, number, timestamp_ms, read_offset, claim_ms)
        except VersionConflictError as conflict:
            must_wait = conflict.facts.get("must_wait")
        else:
            if produced.log_append_time >= 0:
                timestamp_ms = produced.log_append_time
            stored = replace(record, partition=number, offset=produced.base_offset, timestamp=timestamp_ms)
            replica_of(self._cluster, record.topic).add_update(stored, found)
            report_stored(stored, found.topic_id)
            return True
        if must_wait:
            self._pause("earlier calls were still updating it")
        else:
            self._has_claimed = claim_ms > 0
            self._note_conflict()
        return False

    def _await_former_partitions(self, current: CurrentRow, number: int, timestamp_ms: int) -> bool:
        """Wait for the partitions in which the key may have been, and return whether there were any."""
        count = len(current.found.views)
        former = set(range(self._partitions)) if self._partitions < count else set()
        if current.latest is not None and current.latest.partition not in self._awaited:
            former.add(current.latest.partition)
        former.discard(number)
        for other in sorted(former):
            with suppress(VersionConflictError):
                self._append(current.found, other, timestamp_ms, OUTDATED, 0)
        self._awaited |= former
        self._partitions = self._rows.updated_partitions = count
        return bool(former)

    def _append(
        self, found: Found, number: int, timestamp_ms: int, read_offset: int, claim_ms: int
    ) -> Produced:
        record = self._proposed
        assert record is not None
        condition = RowCondition(
            found.topic_id,
            len(found.views),
            found.views[number].leader_epoch,
            read_offset,
            [record.key, *[stored.key for stored in found.records if stored.key != record.key]],
            self.attempts.ticket,
            claim_ms,
            self.attempts.waited_ms,
        )
        batch = update_batch(record, timestamp_ms, condition)
        try:
            return component_of(self._cluster, Appender).append(
                record.topic, number, batch, self.attempts.timeout_ms
            )
        except RecordTooLargeError as error:
            raise error if error.indefinite else explained(self._cluster, error) from None

    def _note_conflict(self) -> None:
        self.attempts.conflicts += 1
        self._check_deadline("it changed during each attempt")

    def _pause(self, reason: str) -> None:
        self._check_deadline(reason)
        self.pause_ms = self.attempts.next_pause_ms()

    def _check_deadline(self, reason: str) -> None:
        if self.attempts.is_overdue:
            raise StreamlogTimeoutError(
                f"the row {self._given_key!r:.80} of {self._rows.topic!r} was not updated within "
                f"{self.attempts.timeout_ms} ms, because {reason}",
                topic=self._rows.topic,
                timeout_ms=self.attempts.timeout_ms,
                indefinite=False,
            )


def later_timestamp(current: CurrentRow, number: int, timestamp_ms: int) -> int:
    """Return the timestamp with which a record in the partition `number` replaces a row."""
    if (latest := current.latest) is None:
        return timestamp_ms
    # Between partitions, the later wins.
    return max(timestamp_ms, latest.timestamp + (latest.partition != number))


def report_stored(row: Record, topic_id: str) -> None:
    """Report a conditional write to the `process` workers that read its table."""
    if watchers.get(row.topic):
        written = RecordMetadata(row.topic, row.partition, row.offset, row.timestamp)
        report(Write(row.topic, topic_id, [row.key], [row.value], [written], is_plain=False))


def _fresh(default: Any) -> Any:
    """Copy a default, which the function may change in place and then get again. A sentinel keeps its identity."""
    if default is None or type(default) is object:
        return default
    try:
        return deepcopy(default)
    except TypeError:  # such as a read-only view of a dict
        return default
