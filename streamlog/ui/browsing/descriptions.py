"""The descriptions of topics for the console, which needs one for each record that it shows."""

from contextlib import suppress
from typing import Final

from streamlog.client.declarations.descriptions import description_of
from streamlog.client.services.internals import component_of, runtime_of
from streamlog.errors import StreamlogError
from streamlog.values.descriptions import Description
lazy from streamlog import Cluster

CACHED_MS: Final = 2_000


class _Cache:
    def __init__(self, cluster: Cluster) -> None:
        self.entries: dict[str, tuple[int, Description]] = {}

    def close(self) -> None:
        self.entries.clear()


def recent_description(cluster: Cluster, topic: str) -> Description:
    """Return a topic's description as it was at most `CACHED_MS` ago. Without one, all its parts are unknown."""
    entries, now_ms = component_of(cluster, _Cache).entries, runtime_of(cluster).clock.monotonic_ms()
    expiry_ms, description = entries.get(topic, (now_ms, Description()))
    if expiry_ms <= now_ms:
        with suppress(StreamlogError):  # the records can still be shown
            description = description_of(cluster, topic, waits=False) or Description()
        entries[topic] = now_ms + CACHED_MS, description
    return description
