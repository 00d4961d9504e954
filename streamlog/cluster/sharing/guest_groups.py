"""A guest's lookups of consumer groups, which the owner's coordinators answer."""

from collections.abc import Sequence
from typing import Final

from streamlog.cluster.readonly.groups import StoredGroups
from streamlog.cluster.sharing import frames
from streamlog.cluster.sharing.guest_watches import RemoteGroup
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.core.group.group_state import GroupView
from streamlog.core.kafka_types import is_storable
from streamlog.errors import InvalidGroupIdError, StreamlogTimeoutError
from streamlog.record import OffsetAndMetadata, TopicPartition
lazy from streamlog.broker.coordinators.offset_commits import check_stable
lazy from streamlog.broker.turns.pending import Pending
lazy from streamlog.cluster.sharing.guest import Guest

ACCEPTANCE_MS_MAX: Final = 200
"""The longest wait for the coordinator to confirm that it has a request. `poll(0)` must not hang on a stopped owner."""
LOOKUP_MS: Final = 1_000
"""The time limit for the owner to return committed offsets. After that, the guest reads them from the log."""


class GuestGroups:
    """Looks up consumer groups and their offsets for a guest, by asking the process that owns the directory.

    It has the interface of the owner's `GroupCoordinatorClient`.
    """

    def __init__(self, guest: Guest) -> None:
        self._guest = guest
        self._stored = StoredGroups(guest)
        self._known: dict[str, RemoteGroup] = {}

    def names(self) -> list[str]:
        """Return the sorted names of the groups that have members or committed offsets."""
        names: list[str] = self._guest.call("groups", returns=list[str]) if self._has_topic() else []
        return names

    def group(self, group_id: str) -> RemoteGroup | None:
        """Return the group's current state, or None if it does not exist."""
        view = self._guest.call("group", group_id, returns=GroupView | None) if self._has_topic() else None
        return None if view is None else RemoteGroup(view)

    def get_or_create(self, group_id: str) -> RemoteGroup:
        """Return the local object that mirrors a group's state, for a consumer to watch. Create it if necessary.

        Its `view` is an empty placeholder until the consumer's first reply from the coordinator arrives.
        """
        if not is_storable(group_id):
            raise InvalidGroupIdError(f"invalid group id {group_id[:100]!r}", group_id=group_id)
        known = self._known.get(group_id)
        if known is None:
            self._known = {name: group for name, group in self._known.copy().items() if group.watches}
            known = self._known.setdefault(group_id, RemoteGroup.unknown(group_id))
        return known

    def committed(
        self, group_id: str, partitions: Sequence[TopicPartition] | None
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the group's committed offsets. See `GroupCoordinator.committed`."""
        guest = self._guest
        if not self._has_topic():
            return {}
        has_replicas = guest.has_replicas  # then only the leader knows for sure what is committed
        try:
            found: dict[TopicPartition, OffsetAndMetadata] = guest.call(
                "committed",
                group_id,
                None if partitions is None else list(partitions),
                returns=dict[TopicPartition, OffsetAndMetadata],
                timeout_ms=None if has_replicas else LOOKUP_MS,
            )
            return found
        except StreamlogTimeoutError:
            if has_replicas:
                raise
        stored = self._stored.group(group_id)
        if stored is None:
            return {}
        check_stable(stored.machine, partitions or ())
        return stored.machine.current_offsets(partitions, guest.topics)

    def wait_until_accepted(self, group_id: str, pending: Pending) -> bool:
        """Wait briefly until the coordinator has answered a group request, or has set it aside to answer later.

        Return whether the request has been answered. A join, for example, is set aside until the rebalance
        completes.
        """
        link = self._guest.link
        number = link.number_of(pending)
        if number is not None and not pending.done:
            probe = link.post(frames.AwaitAccepted(0, number))
            if not link.wait(probe, ACCEPTANCE_MS_MAX):
                link.cancel(probe)
            elif probe.error is None and frames.decode_value(probe.reply, bool):
                link.wait(pending, ACCEPTANCE_MS_MAX)
        return pending.done

    def _has_topic(self) -> bool:
        return CONSUMER_OFFSETS_TOPIC in self._guest.topics
