"""Choose the size of a worker's polls, so that it commits and takes part in rebalances about once a second.

A member commits and rejoins its group only between polls. With a slow handler, a full poll would delay both
for minutes. This module does no I/O and reads no clock.
"""

from typing import Final

lazy from streamlog.config import ConsumerConfig

INTERVAL_MS_MAX: Final = 1_000


class Pacing:
    """The poll size of one worker, which follows the speed of its handler.

    Attributes:
        interval_ms: The time after which the worker starts no further record of a poll.
        size: The number of records to poll next.
    """

    def __init__(self, config: ConsumerConfig, records_max: int, *, has_fixed_cost: bool = False) -> None:
        """Start with polls of `records_max`.

        Set `has_fixed_cost` if one call handles a whole poll. A call may then be slow whatever its size, so
        polls are allowed to take twice as long as the last call with a single record.
        """
        self.interval_ms = min(
            INTERVAL_MS_MAX, config.auto_commit_interval_ms, config.max_poll_interval_ms // 10
        )
        self.size = self._records_max = records_max
        self._has_fixed_cost = has_fixed_cost
        self._single_us = 0

    def observe(self, count: int, elapsed_us: int) -> None:
        """Adjust the size after `count` records were handled in `elapsed_us`."""
        if count == 1 and self._has_fixed_cost:
            self._single_us = elapsed_us
        # Aim at half the interval, because the records of a poll that is ended early are fetched again.
        target_us = max(self.interval_ms * 500, 2 * self._single_us)
        fitting = count * target_us // elapsed_us if elapsed_us else self._records_max
        size = fitting if elapsed_us > target_us else max(fitting, self.size)
        self.size = max(1, min(size, self._records_max))
