"""Find the results that an output topic would reject, before they can fail a whole transaction."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from streamlog.client.declarations.descriptions import descriptions_of
from streamlog.client.producing.outgoing import RECORD_OVERHEAD_BYTES, headers_bytes
from streamlog.client.services.derived_topics import (
    MESSAGE_BYTES,
    TIMESTAMP_LIMITS,
    UNLIMITED_MS,
    readable_config,
)
from streamlog.client.services.internals import runtime_of
from streamlog.errors import (
    AuthorizationError,
    ConfigError,
    InvalidRecordError,
    InvalidTimestampError,
    PolicyViolationError,
    RecordTooLargeError,
    UnknownTopicOrPartitionError,
)
from streamlog.streams.rows.batch import has_none
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.rows.records import OutputRecords

AHEAD_MS_DEFAULT: Final = "3600000"
BATCH_OVERHEAD_BYTES: Final = 100
"""An allowance for the header of a batch, which counts towards a topic's size limit."""


def accept_event_times(cluster: Cluster, topic: str) -> None:
    """Let a declared output take times in the future, unless the user has set a limit for it or for the brokers."""
    option = TIMESTAMP_LIMITS[1]
    if (
        readable_config(cluster, topic).get(option) == AHEAD_MS_DEFAULT
        and option not in cluster.topic(topic).config_overrides
        and any(description.is_declared for description in descriptions_of(cluster, topic, warns=False))
    ):
        with suppress(AuthorizationError, PolicyViolationError, ConfigError):  # the error policy then applies
            cluster.topic(topic).alter_config({option: UNLIMITED_MS})


class OutputLimits:
    """The options of an application's outputs that restrict their records."""

    def __init__(self, cluster: Cluster, stops: Callable[[Exception], bool]) -> None:
        """An error for which the policy `stops` is left to the topic, whose own error then ends the run."""
        self._stops = stops
        self._cluster, self._clock = cluster, runtime_of(cluster).clock
        self._configs: dict[str, dict[str, str]] = {}
        self._sized: set[str] = set()

    def refresh(self, topic: str) -> dict[str, str]:
        """Read a topic's options, which may have changed."""
        is_new, self._configs[topic] = topic not in self._configs, {}
        with suppress(UnknownTopicOrPartitionError):  # it will be created without limits
            if is_new:  # a function may have chosen it
                accept_event_times(self._cluster, topic)
            self._configs[topic] = readable_config(self._cluster, topic)
        return self._configs[topic]

    def watch_size(self, topic: str, error: Exception) -> bool:
        """Check sizes too, after an output has rejected one. Return False if that will not find the record.

        They are not checked from the start, because a record above the limit may fit once it is compressed.
        """
        if topic not in self._configs or topic in self._sized or self._stops(error):
            return False
        self._sized.add(topic)
        return MESSAGE_BYTES in self.refresh(topic)

    def check(self, records: OutputRecords, needs_keys: bool) -> None:
        """Raise the error with which the topic would reject one of some records."""
        topic = records.topic
        config = self._configs[topic] if topic in self._configs else self.refresh(topic)
        if needs_keys and "compact" in config.get("cleanup.policy", "") and has_none(records.keys):
            self._reject(
                InvalidRecordError(f"topic {topic!r} is compacted, so each record needs a key", topic=topic)
            )
        self.check_times(
            topic, [records.timestamps] if isinstance(records.timestamps, int) else records.timestamps
        )
        if topic in self._sized and MESSAGE_BYTES in config:
            _check_sizes(records, int(config[MESSAGE_BYTES]))

    def check_times(self, topic: str, times: list[int]) -> None:
        """Raise InvalidTimestampError if a topic whose options have been read would reject one of some timestamps."""
        config = self._configs[topic]
        if config.get("message.timestamp.type") != "CreateTime" or not times:
            return
        for option, extreme, sign in zip(TIMESTAMP_LIMITS, (min, max), (-1, 1), strict=True):
            limit_ms = config.get(option, UNLIMITED_MS)
            if limit_ms != UNLIMITED_MS and sign * (extreme(times) - self._clock.wall_ms()) > int(limit_ms):
                message = f"topic {topic!r} rejects the timestamp {extreme(times)}, because it has {option}={limit_ms}"
                self._reject(InvalidTimestampError(message, topic=topic, timestamp=extreme(times)))

    def _reject(self, error: Exception) -> None:
        if not self._stops(error):
            raise error


def _check_sizes(records: OutputRecords, allowed_bytes: int) -> None:
    for index, (key, value) in enumerate(zip(records.keys, records.values, strict=True)):
        size_bytes = BATCH_OVERHEAD_BYTES + RECORD_OVERHEAD_BYTES + len(key or b"") + len(value or b"")
        size_bytes += headers_bytes(records.headers[index]) if records.headers else 0
        if size_bytes > allowed_bytes:
            raise RecordTooLargeError(
                f"the result needs {size_bytes} bytes, but topic {records.topic!r} has {MESSAGE_BYTES}={allowed_bytes}",
                topic=records.topic,
                size_bytes=size_bytes,
                allowed_bytes=allowed_bytes,
            )
