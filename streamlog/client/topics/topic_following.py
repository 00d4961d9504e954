"""The iterator of a blocking `Topic.read(follow=True)`, which waits for the records of a `Feed`."""

from collections.abc import Generator
from typing import Any

from streamlog.client.cluster_core import runtime_of
from streamlog.client.timeouts import milliseconds
from streamlog.client.topics.feed import Feed, ended_error
from streamlog.record import Record
lazy from streamlog.client.topics.topic_reading import TopicReading
lazy from streamlog.config.durations import Seconds


class FollowedRecords[K = Any, V = Any](Generator[Record[K, V]]):
    """The result of `read(follow=True)`: an iterator that waits for new records. Any thread may close it."""

    def __init__(self, reading: TopicReading) -> None:
        self._cluster = reading.cluster
        self._runtime = runtime_of(reading.cluster)
        self._waiter = self._runtime.waiter()
        self._feed = Feed(reading, self._waiter.set)

    def __del__(self) -> None:
        if hasattr(self, "_feed"):
            self._feed.stop()

    @property
    def cursor(self) -> str:
        """The position after the records that were returned or passed over, for `read(after=...)`.

        It is a short text that is safe in a URL and as the `id` of a server-sent event.
        """
        return self._feed.cursor

    def poll(self, timeout: Seconds = 0) -> list[Record[K, V]]:
        """Return up to 1,000 records that are ready, and wait for one if there are none.

        Args:
            timeout: The longest wait, as seconds, a `timedelta` or a string such as `"15s"`.

        Returns:
            The records, or an empty list after the timeout, or if the feed is closed meanwhile.

        Raises:
            ClosedError: The feed or its cluster was closed before the call.
        """
        feed, now_ms = self._feed, self._runtime.clock.monotonic_ms
        left_ms = milliseconds("poll", timeout, 0)
        deadline_ms = now_ms() + left_ms
        if self._is_ended():
            raise ended_error()
        while True:
            feed.fill(is_poll=True, is_last=left_ms <= 0)
            if self._has_record():
                return feed.take_records()
            if feed.is_ended or left_ms <= 0:
                return []
            left_ms = deadline_ms - now_ms() if self._waiter.wait(left_ms) else 0

    def send(self, value: None) -> Record[K, V]:
        feed = self._feed
        while not self._has_record():
            feed.fill()
            if self._is_ended():
                raise StopIteration
            if not feed.unread:
                self._waiter.wait(None)
        record: Record[K, V] = feed.take()
        return record

    def throw(self, *exception: Any) -> Record[K, V]:
        self.close()
        return super().throw(*exception)

    def close(self) -> None:
        """End the iteration. The cursor remains valid."""
        self._feed.close()

    def _is_ended(self) -> bool:
        return self._feed.is_ended or self._cluster.closed

    def _has_record(self) -> bool:
        """Apply the error policy until a record is next, and return whether one is."""
        feed = self._feed
        while feed.unread and not self._is_ended():
            if isinstance(item := feed.unread[0], Record):
                return True
            try:
                feed.policy.apply(item)
            except BaseException:
                self.close()
                raise
            feed.take()
            if not feed.unread:
                feed.fill()
        return False
