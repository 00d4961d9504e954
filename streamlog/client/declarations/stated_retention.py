"""Reject a declaration that omits a retention which an earlier one has stated, and which still deletes records.

Each declaration stores the limits that it states and that are in effect. A limit that has another value now, or that no
declaration has stated, comes from elsewhere, such as `alter_config`. Apache Kafka does not show who has set an option.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import msgspec

from streamlog.client.cluster_core import backend_of, is_reader, is_remote, runtime_of
from streamlog.client.declarations.descriptions import store_stated_limits, stored_stated_limits
from streamlog.client.declarations.option_edits import DEPLOY_MS
from streamlog.errors import LeaderNotAvailableError, TopicAlreadyExistsError
lazy from streamlog.client.services.cluster_clients import ClusterClients

LIMITS: Final = ("retention.ms", "retention.bytes")
UNLIMITED: Final = "-1"


class _Stated(msgspec.Struct, frozen=True):
    value: str
    required_ms: int
    """The time from which a declaration must state it. Until then, the program from before it may still start."""


def check_omitted_limits(cluster: ClusterClients, topic: str, overrides: Mapping[str, str]) -> None:
    """Raise TopicAlreadyExistsError if a declaration omits a limit that an earlier one has stated."""
    if is_remote(cluster) or is_reader(cluster):
        return
    config = backend_of(cluster).topic(topic).config
    omitted = [
        option for option in LIMITS if option not in overrides and config.get(option, UNLIMITED) != UNLIMITED
    ]
    if not omitted or "delete" not in config.get("cleanup.policy", "delete"):
        return
    stated, now_ms = _stated(cluster, topic), runtime_of(cluster).clock.wall_ms()
    for option in omitted:
        if (
            (earlier := stated.get(option))
            and earlier.value == config[option]
            and earlier.required_ms <= now_ms
        ):
            keyword = option.replace(".", "_")
            raise TopicAlreadyExistsError(
                f"topic {topic!r} still deletes records, because an earlier declaration has set its retention; repeat "
                f"{keyword}={earlier.value}, or pass {keyword}=-1 to remove that retention for every program, so that "
                "nothing expires",
                topic=topic,
                option=option,
                existing=earlier.value,
            )


def note_stated_limits(cluster: ClusterClients, topic: str, overrides: Mapping[str, str]) -> None:
    """Store the limits of a declaration whose options have been applied."""
    if is_remote(cluster) or is_reader(cluster) or overrides.keys().isdisjoint(LIMITS):
        return
    image = backend_of(cluster).topic(topic)
    earlier = _stated(cluster, topic)
    stated = dict(earlier)
    for option in LIMITS:
        if (value := overrides.get(option)) is None or value != image.config.get(option):
            continue
        if value == UNLIMITED:
            stated.pop(option, None)
        elif option not in stated or stated[option].value != value:
            is_added = (image.original or image).config.get(option, UNLIMITED) == UNLIMITED
            required_ms = runtime_of(cluster).clock.wall_ms() + DEPLOY_MS if is_added else 0
            stated[option] = _Stated(value, stated[option].required_ms if option in stated else required_ms)
    if stated != earlier:
        with suppress(LeaderNotAvailableError):  # the next declaration stores them
            store_stated_limits(cluster, topic, msgspec.json.encode(stated))


def _stated(cluster: ClusterClients, topic: str) -> dict[str, _Stated]:
    return msgspec.json.decode(stored_stated_limits(cluster, topic) or b"{}", type=dict[str, _Stated])
