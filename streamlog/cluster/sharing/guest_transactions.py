"""A guest's requests to transaction coordinators.

Without replicas, a transaction's last batches, its offsets and its end travel in one frame and share one
commit. If that fails for any reason, the batches are delivered first and the end is sent on its own.

If the reply to such a frame is lost after the commit, the resent batches are rejected, because the commit has
bumped the producer's epoch. They are then looked up in the log, so that their futures still succeed.
"""

from operator import attrgetter
from typing import Any, Final

import msgspec

from streamlog.broker.requests import api
from streamlog.cluster.coordinator_client import ReplicationStartedError, retry_coordinator
from streamlog.errors import StreamlogError, TransactionAbortableError
from streamlog.format.batch_header import LOG_APPEND_TIME
lazy from streamlog.broker.partitions.producer_states import intact_headers
lazy from streamlog.broker.turns.pending import Pending
lazy from streamlog.cluster.sharing.guest import Guest
lazy from streamlog.format.batch import Batch

REMEMBERED_MAX: Final = 10_000


class GuestTransactions:
    """Sends a guest's transaction requests to the owner, and recovers the results of a commit whose reply was lost."""

    def __init__(self, guest: Guest) -> None:
        self._guest = guest
        self._log_ends: dict[int, int] = {}
        """For each log ID, an offset that the log is known to have reached. Batches sent later are at or after it."""
        self._committing: dict[int, tuple[int, dict[int, int]]] = {}
        """For each producer ID, the latest commit that was sent in one frame with its batches.

        The value is the producer's epoch and, by log ID, the offset from which to search for those batches.
        """

    def call(self, transactional_id: str, event: Any, timeout_ms: int) -> tuple[int, int]:
        """Send an event such as InitProducerId or EndTxn to the transaction's coordinator, retrying until the timeout.

        Return the producer ID and epoch from the reply.
        """
        guest = self._guest
        guest.ensure_topic(api.TransactionRequest)
        clock = guest.runtime.clock
        deadline_ms = clock.monotonic_ms() + timeout_ms
        if type(event) is api.InitProducerId:
            guest.presence.claim_transactional_id(transactional_id, clock.wall_ns())
        elif type(event) is api.EndTxn and event.after:
            after, event = event.after, msgspec.structs.replace(event, after=())
            stamp = self._end_with_records(api.TransactionRequest(transactional_id, event), after, timeout_ms)
            if stamp is not None:
                return stamp
            self._await_records(after, deadline_ms)
        request = api.TransactionRequest(transactional_id, event)
        try:
            return retry_coordinator(
                guest,
                lambda left_ms: guest.request(request, left_ms),
                max(0, deadline_ms - clock.monotonic_ms()),
            )
        except TransactionAbortableError as error:
            if type(event) is api.EndTxn and event.offsets and guest.has_replicas:
                raise ReplicationStartedError(str(error)) from error
            raise

    def _end_with_records(
        self, request: api.TransactionRequest, after: tuple[Pending, ...], timeout_ms: int
    ) -> tuple[int, int] | None:
        """Try to send a transaction's last batches and its EndTxn in one frame, so that they share one commit.

        Return the producer ID and epoch for the next transaction, or None if the caller must send the EndTxn
        separately.
        """
        guest, event, end = self._guest, request.event, None
        try:
            produce: Any = guest.dispatcher.stage(after)
            if produce is not None and not any(map(_has_failed, filter(attrgetter("done"), after))):
                log_ids = self._remember(event, produce.request)
                end = guest.link.attach(produce, request)
        except StreamlogError:
            pass  # a topic was deleted, which the batches will report
        finally:
            guest.link.advance()
        if end is None:
            return None
        if not guest.link.wait(end, timeout_ms):
            raise guest.timed_out("EndTxn", timeout_ms)
        if end.error is not None:
            return None
        if guest.link.wait(produce, timeout_ms) and produce.error is None:
            for log_id, produced in zip(log_ids, produce.reply, strict=True):
                self._log_ends[log_id] = max(self._log_ends[log_id], produced.base_offset)
        for pending in after:
            guest.wait(pending, timeout_ms)
        stamp: tuple[int, int] = end.reply
        return stamp

    def _remember(self, event: api.EndTxn, produce: api.Produce) -> list[int]:
        """Record the log offsets from which `_find` can search for a transaction's batches.

        That search is needed if the commit's reply is lost. Return the log ID of each batch in `produce`.
        """
        log_ids = []
        for topic, number, _ in produce.entries:
            partition = self._guest.partition(topic, number)
            if partition.log_id not in self._log_ends:
                view = partition.view
                self._log_ends[partition.log_id] = 0 if view is None else view.log_end_offset
            log_ids.append(partition.log_id)
        self._committing.pop(event.producer_id, None)
        self._committing[event.producer_id] = (
            event.producer_epoch,
            {log_id: self._log_ends[log_id] for log_id in log_ids},
        )
        for producer_id in (
            list(self._committing)[:-REMEMBERED_MAX] if len(self._committing) > REMEMBERED_MAX else ()
        ):
            self._committing.pop(producer_id, None)
        return log_ids

    def _await_records(self, after: tuple[Pending, ...], deadline_ms: int) -> None:
        clock = self._guest.runtime.clock
        for pending in after:
            self._guest.wait(pending, max(0, deadline_ms - clock.monotonic_ms()))
            if _has_failed(pending):
                raise TransactionAbortableError(
                    "records of this transaction could not be written, so it is aborted"
                )

    def corrected(self, request: api.Produce, results: list[api.Produced]) -> list[api.Produced]:
        """Return `results`, with the errors of already committed batches corrected.

        A success replaces the error of each resent batch that is already committed in the log.
        """
        return [
            produced if produced.error is None else self._find(*entry) or produced
            for entry, produced in zip(request.entries, results, strict=True)
        ]

    def _find(self, topic: str, number: int, batch: Batch) -> api.Produced | None:
        epoch, log_ends = self._committing.get(batch.producer_id, (-1, {}))
        if epoch != batch.producer_epoch or not log_ends:
            return None
        try:
            partition = self._guest.partition(topic, number)
            if partition.log_id not in log_ends:
                return None
            view, snapshot = self._guest.open_view(partition)
        except StreamlogError:
            return None
        wanted = batch.producer_id, batch.producer_epoch, batch.base_sequence
        with snapshot:
            headers = intact_headers(snapshot, partition.log_id, log_ends[partition.log_id])
            header = next(
                (
                    header
                    for header in headers
                    if (header.producer_id, header.producer_epoch, header.base_sequence) == wanted
                ),
                None,
            )
        if header is None:
            return None
        append_time = header.max_timestamp if header.attributes & LOG_APPEND_TIME else -1
        return api.Produced(header.base_offset, append_time, view.log_start_offset)


def _has_failed(produce: Pending) -> bool:
    return produce.error is not None or any(produced.error is not None for produced in produce.reply)
