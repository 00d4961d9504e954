"""The faults of `Faults` that act on a consumer group: forced rebalances and the removal of members.

Each is an event for the group's coordinator, so it applies to all clients and to both group protocols.
"""

from contextlib import suppress
from typing import Final

from streamlog.backends.local.admin import brokers_of
from streamlog.client.groups.consumer_group import GroupMember
from streamlog.client.retrying import DEFAULT_TIMEOUT_MS, call_any_coordinator
from streamlog.core.group.group_events import ForceRebalance, LeaveGroup, LeavingMember
from streamlog.errors import (
    CommitFailedError,
    IllegalGenerationError,
    StreamlogError,
    UnknownMemberIdError,
    UnsupportedOperationError,
)
from streamlog.testing.observing import observing
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.cluster.cluster import BrokerCluster

MEMBER_ERRORS: Final = (UnknownMemberIdError, IllegalGenerationError, CommitFailedError)
"""The errors after which a client may rejoin under a new member ID."""


def force_rebalance(cluster: Cluster, group: str) -> None:
    """Start a rebalance. Raises UnknownMemberIdError if the group has no members."""
    all_members(cluster, group)
    _send(cluster, group, ForceRebalance())


def remove_members(cluster: Cluster, group: str, members: list[GroupMember]) -> None:
    """Remove members from their group, unless they have left in the meantime."""
    leaving = tuple(LeavingMember(member.member_id) for member in members)
    _send(cluster, group, LeaveGroup(token=0, members=leaving))


def removal_of(member_id: str) -> LeaveGroup:
    return LeaveGroup(token=0, members=(LeavingMember(member_id),))


def remove_rejected_member(brokers: BrokerCluster, group: str, member_id: str) -> None:
    """Make one of `MEMBER_ERRORS` true. Otherwise the next rebalance would wait for the old ID's session to end."""
    with suppress(StreamlogError), observing():  # the member or the cluster may have ended meanwhile
        call_any_coordinator(brokers, group, removal_of(member_id), DEFAULT_TIMEOUT_MS)


def all_members(cluster: Cluster, group: str) -> list[GroupMember]:
    """Return the members of a group. Raises UnknownMemberIdError if there are none."""
    members = cluster.consumer_group(group).members()
    if not members and group in cluster.share_groups:
        raise UnsupportedOperationError(
            f"{group!r} is a share group, but this fault applies only to consumer groups; "
            'inject a fault into "ShareFetch" or "ShareAcknowledge" instead'
        )
    if not members:
        raise UnknownMemberIdError(
            f"group {group!r} has no members; wait for them with settle(cluster, groups={group!r})",
            group_id=group,
        )
    return members


def find_member(cluster: Cluster, group: str, member: GroupMember | str) -> GroupMember:
    """Return the only member with this member, instance or client id. Raises UnknownMemberIdError."""
    members = all_members(cluster, group)
    name = member.member_id if isinstance(member, GroupMember) else member
    found = [m for m in members if name and name in (m.member_id, m.group_instance_id, m.client_id)]
    if len(found) != 1:
        known = ", ".join(f"{m.member_id!r} of client {m.client_id!r}" for m in members)
        raise UnknownMemberIdError(
            f"{name!r} matches {len(found)} members of group {group!r}; pass one of these member ids: {known}",
            group_id=group,
        )
    return found[0]


def _send(cluster: Cluster, group: str, event: object) -> None:
    with observing():
        call_any_coordinator(brokers_of(cluster), group, event, DEFAULT_TIMEOUT_MS)
