"""The state and the rules that the drains of queues and of consumer groups have in common."""

from collections.abc import Callable
from typing import Any, Final

from streamlog import pitfalls
from streamlog.client.consuming.offsets import checked_count
from streamlog.client.groups.error_policy import ErrorPolicy, uses_attempt
from streamlog.client.groups.worker import Run
from streamlog.client.services.internals import is_remote, producers_of
from streamlog.errors.wording import plural
from streamlog.testing.write_order import DrainOrder
lazy from streamlog.client.cluster.cluster import Cluster

POLL_MS: Final = 100


class DrainRun(Run):
    """One call of `drain`."""

    def __init__(
        self,
        cluster: Cluster,
        group: Any,
        handler: Callable[[Any], object],
        policy: ErrorPolicy,
        max_jobs: int,
    ) -> None:
        super().__init__(group, handler, 1, policy)
        self.cluster = cluster
        self.order = DrainOrder(cluster)
        self._jobs_max = checked_count("max_jobs", max_jobs)
        self._started = 0

    def retry_delay_ms(self, error: Exception, attempts: int, uncounted_retries: int) -> int | None:
        """Retry immediately, unless that uses no attempt and so might never end."""
        delay_ms = super().retry_delay_ms(error, attempts, uncounted_retries)
        return 0 if delay_ms and uses_attempt(error) else delay_ms

    def count_job(self, kind: str, job: str) -> AssertionError | None:
        """Count a job that is about to start. Return an error if it is one too many."""
        self._started += 1
        if self._started <= self._jobs_max:
            return None
        return AssertionError(
            f"{kind} {self.group_id!r} is not empty after {plural(self._jobs_max, 'job')}; the next is {job}. "
            "Check whether the handler adds jobs endlessly, or pass a higher max_jobs"
        )

    def flush_producers(self) -> None:
        for producer in producers_of(self.cluster):
            if producer.pending_records and producer.config.transactional_id is None:
                producer.flush()

    def blocked_topics(self) -> list[str]:
        """Return the topics in which an open transaction, which may be the test's own, holds records back."""
        if is_remote(self.cluster):  # the records before the transaction may still be on their way
            return []
        topics = [topic for topic in self.group.topics if topic in self.cluster.topics]
        return [
            topic
            for topic, partitions in self.cluster.describe_partitions(topics).items()
            if any(state.last_stable_offset != state.high_watermark for state in partitions)
        ]

    def warn_if_blocked(self, kind: str) -> None:
        for topic in self.blocked_topics():
            message = (
                f"drain() stops before an open transaction in {topic!r}, and leaves the later jobs waiting"
            )
            pitfalls.warn("jobs-after-open-transaction", f"{kind} {self.group_id!r}", message, count=0)
