"""Apply the edited options of a declaration to its topic, if they lose nothing.

the declared value                                        result
is the topic's, or the last one that was declared         nothing changes
was replaced by a declaration within a day                nothing changes, and a line is logged
loses nothing, and `alter_config` has not set the option  it is applied
is any other                                              an error

An edit is stored before the topic is altered, and marked as applied afterwards, so the next start completes one that
was interrupted. A topic on Apache Kafka is never altered, because it does not show who has set an option.
"""

from collections.abc import Mapping
from itertools import chain
from math import inf
from typing import Final

import msgspec

from streamlog.client import serde
from streamlog.client.cluster_core import backend_of, is_reader, is_remote, runtime_of
from streamlog.client.declarations.descriptions import store_option_edits, stored_option_edits
from streamlog.client.handles import DELETE, Formats
from streamlog.client.services.cluster_clients import admin_of
from streamlog.config import TopicConfig
from streamlog.runtime import WARNING, Logger
lazy from streamlog.client.reading.log_follower import LogFollower, stable_ranges
lazy from streamlog.client.reading.record_decoder import records_in
lazy from streamlog.client.reading.retention_limits import RetentionLimits
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.topics.topic_records import TopicRecords

DEPLOY_MS: Final = 86_400_000
"""The time for which the previous version of a program may still be started."""
_MAY_GROW: Final = (
    "retention.ms", "retention.bytes", "delete.retention.ms", "min.compaction.lag.ms", "max.compaction.lag.ms",
    "max.message.bytes", "message.timestamp.before.max.ms", "message.timestamp.after.max.ms", "min.insync.replicas",
)  # fmt: skip
_MAY_SHRINK: Final = ("flush.ms", "flush.messages")
_MAY_CHANGE: Final = ("compression.type", "min.cleanable.dirty.ratio")


class _Edit(msgspec.Struct, frozen=True):
    """The stored history of one option."""

    value: str
    """The value that was declared last."""
    replaced: dict[str, int]
    """The time at which a declaration replaced each earlier value."""
    is_applied: bool = True


def loses_nothing(option: str, old: str, new: str) -> bool:
    """Return whether a topic keeps and accepts, with a new value of an option, every record that it would have."""
    if option in (*_MAY_GROW, *_MAY_SHRINK):
        old_limit, new_limit = (inf if value == "-1" else int(value) for value in (old, new))
        return (new_limit > old_limit) == (option in _MAY_GROW)
    if option == "cleanup.policy":
        return set(filter(None, new.split(","))) <= set(old.split(","))
    return option in _MAY_CHANGE or (option, new) == ("unclean.leader.election.enable", "false")


class OptionEdits:
    """The differences between the options of a declaration and those of its topic.

    Attributes:
        unsettled: The options that `existing_topics` must still compare.
        outdated: The option, declared value and present value of each one that an edit has replaced for good.
    """

    def __init__(self, cluster: ClusterClients, topic: str, overrides: Mapping[str, str]) -> None:
        self._cluster = cluster
        self._topic = topic
        self.unsettled = dict(overrides)
        self.outdated: list[tuple[str, object, object]] = []
        self._edits: dict[str, _Edit] = {}
        self._changes: dict[str, str] = {}
        if not overrides or is_remote(cluster):
            return
        backend = backend_of(cluster)
        admin_of(cluster).wait_for_topic(topic)
        # The options are read first, so that the edits explain whatever another process has just applied.
        image = backend.topic(topic)
        self._edits = msgspec.json.decode(stored_option_edits(cluster, topic) or b"{}", type=dict[str, _Edit])
        self._now_ms = runtime_of(cluster).clock.wall_ms()
        present, original, wanted = (
            TopicConfig.with_overrides(config, backend.config).dotted()
            for config in (image.config, (image.original or image).config, {**image.config, **overrides})
        )
        for option in overrides.keys() & present.keys():
            # Setting this option at all ends the holds of a table's readers on its tombstones.
            if option != "delete.retention.ms" or option in image.config:
                self._decide(option, wanted[option], present[option], original[option])

    def _decide(self, option: str, wanted: str, present: str, original: str) -> None:
        edit = self._edits.get(option, _Edit(original, {}))
        is_interrupted = not edit.is_applied and present in (edit.value, *edit.replaced)
        if wanted == edit.value:
            if is_interrupted:
                self._changes[option] = wanted
        elif wanted == present:
            return
        elif self._now_ms - edit.replaced.get(wanted, -inf) < DEPLOY_MS:
            message = "topic %r keeps %s=%s, because a newer declaration has replaced %s; to go back, call alter_config"
            Logger("streamlog.topics").log(WARNING, message, self._topic, option, present, wanted)
        elif (present == edit.value or is_interrupted) and loses_nothing(option, present, wanted):
            self._edits[option] = _Edit(wanted, edit.replaced | {present: self._now_ms})
            self._changes[option] = wanted
        elif option in self._edits:
            self.outdated.append((option, wanted, present))
        else:
            return
        del self.unsettled[option]

    def apply(self, *, is_table: bool) -> None:
        """Alter the topic. A read-only cluster uses it as it is."""
        if not self._changes or is_reader(self._cluster):
            return
        self._store(is_applied=False)
        if is_table and not self._changes.keys().isdisjoint(("retention.ms", "cleanup.policy")):
            self._delete_expired_rows()
        self._cluster.topic(self._topic).alter_config(self._changes)
        self._store(is_applied=True)

    def _delete_expired_rows(self) -> None:
        """Write tombstones for the expired rows that are still stored, which a longer retention would bring back."""
        cluster = self._cluster
        if not (expired := RetentionLimits(cluster, self._topic).expired_times()):
            return
        admin_of(cluster).clean()  # whole batches are much faster to delete
        table = TopicRecords(cluster, self._topic, Formats(serde.BYTES, serde.BYTES, True))
        # It rejects False.
        renew = cluster.topic(self._topic).config["message.timestamp.type"] == "LogAppendTime"
        follower = LogFollower(cluster, self._topic)
        stored = chain.from_iterable(map(records_in, follower.read(stable_ranges(follower.views()[1]))))
        for key in {record.key for record in stored if record.timestamp in expired}:
            table.update(key, lambda row: DELETE if row is None else row, None, renew)

    def _store(self, *, is_applied: bool) -> None:
        for option in self._changes:
            self._edits[option] = msgspec.structs.replace(self._edits[option], is_applied=is_applied)
        store_option_edits(self._cluster, self._topic, msgspec.json.encode(self._edits))
