"""A share consumer of a Kafka cluster, which adds dead jobs and delays to the acknowledgements of its pool."""

from typing import Final
lazy from collections.abc import Callable

from msgspec.structs import replace

from streamlog.client.queues.backend import Delivery
from streamlog.client.queues.engine import place_of
from streamlog.core.share.share_events import ACCEPT, AT_LIMIT, REJECT, RELEASE, RENEW, RETURN
from streamlog.errors import InvalidRecordStateError, StreamlogError, UnsupportedOperationError
from streamlog.record import TopicPartition
lazy from streamlog.backends.kafka.share_pool import Held, SharePool
lazy from streamlog.client.queues.backend import Outcome
lazy from streamlog.client.queues.job import Job
lazy from streamlog.config.share_config import ShareGroupConfig

PAUSE_MS_MAX: Final = 20
END_CHECK_MS: Final = 200
_NO_RENEWAL: Final = "librdkafka cannot renew a lock; increase record_lock_duration_ms"


class KafkaShareMembership:
    """Implements `ShareMembership`."""

    def __init__(
        self, pool: SharePool, is_worker: bool, is_empty: Callable[[], bool] | None, leave: Callable[[], None]
    ) -> None:
        """Create a member. It is at the end when `is_empty`, if given, returns True."""
        self.at_end = False
        self._pool = pool
        self._is_worker = is_worker
        self._is_empty = is_empty
        self._leave = leave
        self._held: dict[tuple[str, int, int], Held] = {}
        self._dead: set[tuple[str, int, int]] = set()
        self._waiter = pool.runtime.waiter()
        self._pause_ms = 1
        self._end_check_ms = 0

    @property
    def group_config(self) -> ShareGroupConfig:
        return self._pool.config

    def exchange(
        self, outcomes: list[Outcome], records_max: int, *, renews: bool = False, timeout_ms: int = 0
    ) -> Delivery:
        pool = self._pool
        delivery = Delivery()
        clock = self._pool.runtime.clock
        with pool.lock:
            self._acknowledge(outcomes, delivery)
            if renews and any(map(pool.is_expired, self._held.values())):
                pool.log.warn("expired locks", "a running job will be delivered again: %s", _NO_RENEWAL)
            if not records_max or delivery.error:
                return delivery
            self._fetch(records_max, delivery)
            is_idle = pool.is_idle
        if not is_idle:
            self.at_end = False
        elif self._is_empty is not None and clock.monotonic_ms() >= self._end_check_ms:
            self.at_end = self._is_empty()
            self._end_check_ms = clock.monotonic_ms() + END_CHECK_MS
        return delivery

    def _acknowledge(self, outcomes: list[Outcome], delivery: Delivery) -> None:
        unheld = {
            TopicPartition(job.topic, job.partition)
            for job, outcome, _ in outcomes
            if outcome != RETURN and place_of(job) not in self._held
        }
        delivery.rejected += sorted(unheld)
        for job, outcome, delay_ms in outcomes:
            if outcome == RENEW:
                delivery.error = UnsupportedOperationError(
                    f"'renew' is not supported on Kafka: {_NO_RENEWAL}"
                )
            elif (job.topic, job.partition) not in unheld and (held := self._held.pop(place_of(job), None)):
                try:
                    self._apply(held, outcome, delay_ms, delivery)
                except StreamlogError as error:
                    delivery.error = error
        for tp, failure in self._pool.commit().items():
            # A worker outlasts the failure of a broker, which delivers the jobs again.
            if isinstance(failure, InvalidRecordStateError) or (self._is_worker and failure.retriable):
                delivery.rejected.append(tp)
            else:
                delivery.error = failure
        delivery.rejected = sorted(set(delivery.rejected))

    def _apply(self, held: Held, outcome: int, delay_ms: int, delivery: Delivery) -> None:
        pool = self._pool
        job = held.job
        limit = self.group_config.delivery_count_limit
        was_dead = place_of(job) in self._dead
        self._dead.discard(place_of(job))
        if outcome == ACCEPT:
            pool.finish(held, ACCEPT)
        elif outcome == RETURN and was_dead:  # its letter was not written, so deliver it beyond the limit
            pool.ready.append(replace(held, job=replace(job, delivery_count=limit + 1)))
        elif outcome == RETURN and not delay_ms:
            pool.ready.append(held)
        elif pool.is_expired(held):  # another member may have the job, so write no letter or copy
            pool.finish(held, RELEASE)
            delivery.rejected.append(TopicPartition(job.topic, job.partition))
        elif outcome == RETURN:
            pool.delay_uncounted(held, delay_ms)
        elif outcome == REJECT:
            self._add_dead(held, "rejected by a consumer", delivery)
        elif job.delivery_count >= limit or held.deliveries > pool.deliveries_max:
            self._add_dead(held, f"released {AT_LIMIT} {limit}", delivery)
        elif delay_ms or pool.needs_copy(held):
            pool.delay(held, delay_ms, may_shorten=self._is_worker)
        else:
            pool.release(held, was_started=True)

    def _add_dead(self, held: Held, cause: str, delivery: Delivery) -> None:
        self._held[place_of(held.job)] = held
        self._dead.add(place_of(held.job))
        delivery.dead.append((held.job, cause))

    def _fetch(self, records_max: int, delivery: Delivery) -> None:
        pool = self._pool
        limit = self.group_config.delivery_count_limit
        for place in [place for place, held in self._held.items() if pool.is_expired(held)]:
            pool.finish(self._held.pop(place), RELEASE)  # otherwise its client would never fetch again
        pool.commit_or_warn()
        pool.fill()
        delivery.error, pool.error = pool.error, None
        while len(delivery.jobs) < records_max and (held := pool.take(self._is_worker)):
            self._pause_ms = 1
            if pool.is_expired(held) or place_of(held.job) in self._held:
                pool.release(held, was_started=False)
            elif held.job.delivery_count > limit or pool.deliveries_max < min(limit, held.deliveries):
                self._add_dead(held, f"not acknowledged {AT_LIMIT} {limit}", delivery)
            else:
                self._held[place_of(held.job)] = held
                delivery.jobs.append(held.job)
                if held.uncounted_retries:
                    delivery.uncounted_retries[place_of(held.job)] = held.uncounted_retries
                if self._is_worker and held.is_suspect:
                    break
        pool.commit_or_warn()

    def accept_released(self, job: Job) -> bool:
        with self._pool.lock:
            return self._pool.accept_delayed(job)

    def wait(self, timeout_ms: int) -> None:
        """Pause briefly, since a blocking poll could not be woken."""
        self._waiter.wait(min(timeout_ms, self._pause_ms))
        self._pause_ms = min(self._pause_ms + 1, PAUSE_MS_MAX)

    def wake(self) -> None:
        self._waiter.set()

    def close(self) -> None:
        try:
            self.exchange([(held.job, RETURN, 0) for held in self._held.values()], 0)
        finally:
            self._leave()
