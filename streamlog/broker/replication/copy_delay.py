"""Let followers copy a quick series of records in one fetch, while no client is waiting for them.

    append --within a millisecond of the previous one--> delayed: the followers are not notified yet
    the series pauses, the delay reaches its limit, or a client needs the records --> they are notified

Kafka's followers run on other machines, so their work does not slow a producer that has acks=0 or acks=1. Here
they share its process. If they copied each record separately, a weaker `acks` would be slower than "all".

Invariants:
 1. Delaying a notification is the same as a fetcher thread that runs late, so no rule of replication changes.
 2. A partition is removed from `first_offsets` before its followers are notified. A fetcher that leaves records
    behind because it has found the partition there is therefore notified afterwards.
"""

from typing import Final

from streamlog.broker.replication.fetch_scheduler import Need
from streamlog.core.replica.leadership import is_under_min_isr
from streamlog.runtime import Service, holds_lock
from streamlog.runtime.nonblocking import check_may_block
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.replication.transport import Transport

GAP_US_MAX: Final = 1_000
"""The longest time between two sends of one series."""
DELAY_US_MAX: Final = 4_000
"""The longest delay. The manual's limit of 5 ms includes the time that the thread needs to wake up."""
COPY_POLL_MS: Final = 0.1
COPY_POLLS_MAX: Final = 10_000


class CopyDelay:
    """The records of a cluster about which the followers have not been notified yet."""

    def __init__(self, peers: Transport) -> None:
        self._peers = peers
        self._monotonic_us = peers.runtime.clock.monotonic_us
        self.first_offsets: dict[Partition, int] = {}
        """The offset of the first delayed record of each leader's replica."""
        self._begun_us = 0
        self._appended_us = -2 * GAP_US_MAX
        self._is_timing = False
        self._waiter = peers.runtime.waiter()
        self._service = Service(peers.runtime, "streamlog-copy-delay", self._serve)

    def __repr__(self) -> str:
        return f"CopyDelay({len(self.first_offsets)} partitions)"

    @property
    def is_active(self) -> bool:
        """Whether any records are delayed, or are being copied after a delay."""
        return bool(self.first_offsets) or self._is_timing

    def delays(self, partition: Partition, base_offset: int, arrived_us: int) -> bool:
        """Record an append that no client waits for, and return whether its notification is delayed.

        Args:
            partition: The leader's replica, whose published state includes the new records.
            base_offset: The offset of the first new record.
            arrived_us: The time at which the request reached the leader.
        """
        gap_us = arrived_us - self._appended_us
        self._appended_us = self._monotonic_us()
        if gap_us > GAP_US_MAX:
            return False
        if not self.first_offsets:
            self._begun_us = self._appended_us
        partition.delayed_end_offset = partition.state.log_end_offset
        self.first_offsets.setdefault(partition, base_offset)
        if not self._is_timing:
            self._service.wake()
        return True

    def end(self) -> None:
        """Notify the followers about all delayed records. Any thread may call this."""
        for partition in list(self.first_offsets):
            self.first_offsets.pop(partition, None)
            leadership = partition.leadership
            if leadership is not None:
                key = (partition.topic, partition.number)
                self._peers.notify_followers(leadership.followers, leadership.broker_id, key, Need.READER)

    def copy_now(self, partitions: list[Partition]) -> None:
        """End the delay, and return once the delayed records of these partitions are readable.

        Do not wait for a partition that a fault holds back.
        """
        check_may_block()
        if holds_lock():
            self.end()  # the fetches might need that lock
            return

        def is_copied() -> bool:
            return not any(map(self._is_being_copied, partitions))

        waiter = self._peers.runtime.waiter()
        for _ in range(COPY_POLLS_MAX):
            self._peers.fetch_scheduler.fetch_until(self.end, is_copied)
            if is_copied():
                return
            waiter.wait(COPY_POLL_MS)  # another thread is running one of the fetches
        for partition in partitions:
            partition.delayed_end_offset = 0  # later reads must not wait as well

    def copy_all_now(self) -> None:
        """Like `copy_now`, for the partitions of all running brokers."""
        partitions = [
            partition
            for broker in self._peers.brokers()
            for partition in list(broker.partitions.values())
            if partition.state.high_watermark < partition.delayed_end_offset
        ]
        if partitions:
            self.copy_now(partitions)

    def copy_overdue(self) -> None:
        """Copy the delayed records if the series has ended, so that a late thread cannot cause their loss."""
        if self._monotonic_us() - self._appended_us > GAP_US_MAX:
            self.copy_all_now()

    def stop(self) -> None:
        self._service.stop()

    def _is_being_copied(self, partition: Partition) -> bool:
        """Return whether a partition has delayed records that are unreadable, and that the ISR can copy promptly."""
        leadership = partition.leadership
        state = partition.state
        if leadership is None or partition.view is None:
            return False
        if state.high_watermark >= min(partition.delayed_end_offset, state.log_end_offset):
            return False
        if is_under_min_isr(leadership, partition.config.min_insync_replicas):
            return False
        key = (partition.topic, partition.number)
        for follower_id in leadership.maximal_isr:
            if follower_id != leadership.broker_id:
                fetcher = self._peers.fetcher(follower_id, leadership.broker_id, key)
                if fetcher is None or not fetcher.may_caller_fetch():
                    return False
        return True

    def _serve(self, now_ms: int) -> int | None:
        """Wait until the delay has expired, and run the fetches. One thread is cheaper than one for each follower."""
        self._is_timing = True
        try:
            self._wait_for_end()
            self._peers.fetch_scheduler.fetch_until(self.end, lambda: False)
        finally:
            self._is_timing = False
        return now_ms if self.first_offsets else None

    def _wait_for_end(self) -> None:
        while self.first_offsets:
            appended_us = self._appended_us
            end_us = min(appended_us + GAP_US_MAX, self._begun_us + DELAY_US_MAX)
            left_us = end_us - self._monotonic_us()
            if left_us <= 0:
                return
            self._waiter.wait(left_us / 1_000)
            if self._appended_us == appended_us:
                return  # this also ends the delay under a clock that stands still
