"""The worker of `ConsumerGroup.run_batches`, which passes each poll to the handler as one list.

    poll --> handler(records), with retries --> commit --> poll
                 `--> still failing --> the run ends, or each half is handled separately

Invariants:
 1. No offset is committed past a record that is neither handled nor given up, as in `worker.py`.
 2. `on_error` and dead letters receive only a record that has failed in a list of its own.
 3. Only stopping or a rebalance ends a poll early. With a time limit, a slow handler might never reach the
    record that fails.
"""

from collections.abc import Callable
from typing import Any, cast

from streamlog.client.consuming.consumer import engine_of
from streamlog.client.groups.error_policy import uses_attempt
from streamlog.client.groups.resent_copies import record_for
from streamlog.client.groups.worker import (
    SLICE_MS,
    GroupWorker,
    PollEnded,
    RunFailed,
    describe_record,
    with_origin,
)
from streamlog.errors.wording import plural
from streamlog.record import Record


class BatchWorker(GroupWorker):
    """One member of a run whose handler takes a list of records."""

    is_paced = False

    async def _handle_each(self, records: list[Record], times_ns: list[int]) -> None:
        if not records or self._run.is_stopping:
            return
        batch: list[Record | None] = list(records)
        for index, polled in enumerate(records):
            if polled.headers and (copy := record_for(self.group_id, polled)) is not polled:
                batch[index] = copy if copy is not None and await self._takes_copy(polled, records) else None
        await self._handle_part(batch, times_ns, 1)

    async def _handle_part(self, part: list[Record | None], times_ns: list[int], attempt: int) -> None:
        """Handle consecutive records of a poll. None marks a resent copy that is not for this group."""
        records = [record for record in part if record is not None]
        error = await self._call_handler(records, is_first=attempt == 1) if records else None
        uncounted_retries = 0
        while error is not None:
            if (delay_ms := self._run.retry_delay_ms(error, attempt, uncounted_retries)) is None:
                break
            await self._wait_to_retry(records, error, delay_ms)
            if uses_attempt(error):
                attempt += 1
            else:
                uncounted_retries += 1
            error = await self._call_handler(records, is_first=False)
        if error is not None:
            if self._run.policy.stops(error):
                raise RunFailed(with_origin(error, records))
            if len(records) > 1:
                for half in (part[: len(part) // 2], part[len(part) // 2 :]):
                    self._end_poll_if_needed()
                    await self._handle_part(half, times_ns, attempt + 1)
                return
            await self._give_up(records[0], error, attempt)
        # The report is per record, so each gets an equal share of the time.
        started_ns = times_ns[-1]
        share_ns = (self._run.clock.monotonic_ns() - started_ns) // len(part)
        times_ns += [started_ns + share_ns * number for number in range(1, len(part) + 1)]

    async def _call_handler(self, records: list[Record], *, is_first: bool) -> Exception | None:
        """Call the handler with a list of its own, and return the exception that it raises, if any."""
        handler = cast(Callable[[list[Record]], Any], self._attempt)
        try:
            result = handler(list(records) if is_first else self._all_unmodified(records))
            if isinstance(result, self.awaited):
                result = await result
        except Exception as error:
            return error
        finally:
            engine_of(self.consumer).note_alive()  # `max_poll_interval_ms` applies to each call
        self._accept(records[0], result)
        return None

    def _all_unmodified(self, records: list[Record]) -> list[Record]:
        return [self._unmodified(record, self.stored(record)) for record in records]

    async def _wait_to_retry(self, records: list[Record], error: Exception, delay_ms: int) -> None:
        batch = f"a batch of {plural(len(records), 'record')} from {describe_record(records[0])} on"
        self._run.log_retry(batch, error, delay_ms)
        due_ms = self._now_ms() + delay_ms
        self._end_poll_if_needed()
        while (left_ms := due_ms - self._now_ms()) > 0:
            await self._sleep(min(SLICE_MS, left_ms))
            self._end_poll_if_needed()

    def _end_poll_if_needed(self) -> None:
        engine = engine_of(self.consumer)
        assert engine.membership is not None
        engine.note_alive()
        if self._run.is_stopping or engine.membership.must_rejoin:
            raise PollEnded
