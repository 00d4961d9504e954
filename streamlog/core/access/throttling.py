"""Measure each client's usage of one broker, and compute throttle times from its quota (sans-I/O).

    samples   |##|####|  |#| ... |###|      one second each; samples older than 11 seconds are dropped
              '-------- span --------'      rate = total of the samples / span, which is at least 10 seconds

    rate > quota  -->  wait (rate - quota) / quota * span, which brings the average down to the quota

Invariants, for clients that respect the throttle time:
 1. If each request uses at most one second of quota, the total usage from the start to any later time is at
    most the quota for that period, plus ten seconds of quota, plus one request.
 2. With larger requests, the total is at most twice that bound, because the client is assumed to have been
    idle before its first sample.
 3. A client that has used at most ten seconds of quota in the last eleven seconds is not throttled.

Sources: KIP-13, KIP-219 (a client over its quota gets its response immediately, and its connection is then
muted); Kafka ClientQuotaManager, ClientRequestQuotaManager, Rate, SampledStat (`quota.window.num` 11,
`quota.window.size.seconds` 1).
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from streamlog.core.access.client_quotas import REQUEST_PERCENTAGE, Quota, Quotas, find_quota

SAMPLE_MS: Final = 1_000
WINDOW_MS: Final = 11 * SAMPLE_MS
FULL_MS: Final = WINDOW_MS - SAMPLE_MS
"""The time that the window's samples cover, excluding the last one, which is still in progress."""
REQUEST_WAIT_MS_MAX: Final = SAMPLE_MS
"""The maximum throttle time for the request_percentage quota."""
WAIT_MS_MAX: Final = (1 << 31) - 1
"""The largest throttle time that fits in a response."""
THROTTLE_TIMES_MAX: Final = 1_024
IDLE_EXPIRY_MS: Final = 3_600_000
USAGES_MAX: Final = 10_000
"""The number of usage entries that triggers eviction of those that were idle for a whole window.

Clients choose their own ids, so the number of entries could otherwise be very large.
"""


class Usage:
    """The combined usage of the clients that share one quota."""

    __slots__ = ("name", "quota", "used_ms", "_samples", "_throttled")

    def __init__(self, name: str, quota: float) -> None:
        self.name = name
        """The quota's Kafka name."""
        self.quota = quota
        self.used_ms = 0
        self._samples: deque[_Sample] = deque()
        self._throttled: deque[tuple[int, int]] = deque(maxlen=THROTTLE_TIMES_MAX)

    def __repr__(self) -> str:
        return f"Usage({self.name}={self.quota}, {len(self._samples)} samples)"

    def rate(self, now_ms: int) -> float:
        """Return the usage per second."""
        return self._total(now_ms) * 1_000 / self._time_ms(now_ms)

    def left(self, now_ms: int) -> float:
        """Return the amount that can still be used without being throttled."""
        return max(0.0, self.quota * FULL_MS / 1_000 - self._total(now_ms))

    def charge(self, amount: float, now_ms: int) -> int:
        """Record usage, and return the client's throttle time in milliseconds."""
        samples = self._samples
        if not samples or now_ms - samples[-1].begun_ms >= SAMPLE_MS:
            samples.append(_Sample(now_ms))
        samples[-1].amount += amount
        samples[-1].used_ms = self.used_ms = now_ms
        wait_ms_max = REQUEST_WAIT_MS_MAX if self.name == REQUEST_PERCENTAGE else WAIT_MS_MAX
        wait_ms = self._total(now_ms) * 1_000 / self.quota - self._time_ms(now_ms)
        return round(min(max(0, wait_ms), wait_ms_max))

    def throttled(self, wait_ms: int, now_ms: int) -> None:
        """Record that a client was throttled for `wait_ms`."""
        self._throttled.append((now_ms, wait_ms))

    def throttle_times(self, now_ms: int) -> list[int]:
        """Return the throttle times recorded within the window."""
        return [wait_ms for throttled_ms, wait_ms in self._throttled if now_ms - throttled_ms < WINDOW_MS]

    def _total(self, now_ms: int) -> float:
        samples = self._samples
        while samples and now_ms - samples[0].used_ms >= WINDOW_MS:
            samples.popleft()
        return sum([sample.amount for sample in samples])

    def _time_ms(self, now_ms: int) -> int:
        # Threads read the clock before they take the lock, so a sample may start slightly after `now_ms`.
        elapsed_ms = max(0, now_ms - self._samples[0].begun_ms) if self._samples else 0
        return elapsed_ms if elapsed_ms >= FULL_MS else FULL_MS + elapsed_ms % SAMPLE_MS


class _Sample:
    __slots__ = ("amount", "begun_ms", "used_ms")

    def __init__(self, now_ms: int) -> None:
        self.begun_ms = self.used_ms = now_ms
        self.amount = 0.0


class Throttling:
    """The quota usage of one broker's clients. Clients without a quota are not tracked."""

    def __init__(self, quotas: Callable[[], Quotas]) -> None:
        """Create the tracker. `quotas` returns the current quotas."""
        self._quotas = quotas
        self.usages: dict[tuple[str, str, str], Usage] = {}
        """The usage by (quota name, user, client id), where "" means any."""
        self._evicted_ms = 0

    def __repr__(self) -> str:
        return f"Throttling({len(self.usages)} usages)"

    def usage(self, name: str, user: str, client_id: str, now_ms: int) -> Usage | None:
        """Return the usage that this user and client id count toward, or None if no quota applies."""
        found = find_quota(self._quotas(), name, user, client_id)
        if found is None:
            return None
        key = (name, found.user, found.client_id)
        usage = self.usages.get(key)
        if usage is None:
            if now_ms - self._evicted_ms >= SAMPLE_MS:
                self.evict_unused(now_ms)
            usage = self.usages[key] = Usage(name, found.limit)
        usage.quota = found.limit
        return usage

    def evict_unused(self, now_ms: int) -> None:
        """Remove the entries of idle clients, and of clients that the quota no longer applies to."""
        self._evicted_ms = now_ms
        kept_ms = WINDOW_MS if len(self.usages) >= USAGES_MAX else IDLE_EXPIRY_MS
        quotas = self._quotas()
        self.usages = {
            key: usage
            for key, usage in self.usages.items()
            if now_ms - usage.used_ms < kept_ms and _is_shared_by(find_quota(quotas, *key), key)
        }


def _is_shared_by(quota: Quota | None, key: tuple[str, str, str]) -> bool:
    return quota is not None and (quota.user, quota.client_id) == key[1:]
