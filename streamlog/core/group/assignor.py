"""Partition assignors, which the group leader runs to distribute partitions among the members.

    Two members subscribe to two topics, with partitions t0p0 t0p1 t0p2 and t1p0 t1p1 t1p2:

      range        C0: t0p0 t0p1 t1p0 t1p1   C1: t0p2 t1p2         contiguous ranges, per topic
      roundrobin   C0: t0p0 t0p2 t1p1        C1: t0p1 t1p0 t1p2    one partition to each member in rotation
      sticky               as balanced as possible, preserving existing assignments
      cooperative-sticky   like sticky, but a partition that moves is unassigned for one round: its owner
                           revokes it and rejoins, and the next round assigns it to another member

The sticky algorithm has three steps:
 1. Each member keeps the partitions it claims to own, if they still exist and it still subscribes to them. If
    two members claim a partition, the newer generation wins. If the generations are equal, neither does.
 2. Each unowned partition goes to the least loaded subscriber, starting with the topics that have the fewest
    subscribers.
 3. The assignor searches for a chain of members A -> B -> ... -> Z in which each holds a partition that the
    next subscribes to, and A holds at least two more partitions than Z. It moves one partition along each
    link of the shortest such chain, and repeats. When no chain is left the loads are optimally balanced,
    because an assignment is optimal exactly if it has no cost-reducing path (Harvey, Ladner, Lovasz, Tamir,
    "Semi-matchings for bipartite graphs and load balancing").

Invariants (the tests check them against a naive model, over all small cases):
 1. Every partition of a subscribed topic is assigned to exactly one subscriber. With cooperative-sticky it is
    assigned to at most one, and to exactly one in the next round.
 2. cooperative-sticky never gives a member a new partition while another member claims it.
 3. sticky minimizes the sum of squared loads. With identical subscriptions it also moves the fewest
    partitions.
 4. The result depends only on the arguments, and not on the order of the members' dict.

Static members are ordered first, by group.instance.id, followed by the others by member id. Topics that do
not exist are ignored.

With 100 members and 1,000 partitions in 10 topics, range and roundrobin take 1 ms and sticky takes 4 ms. With
1,000 topics, all previously owned by one member, they take 40, 13 and 50 ms.
`tests/core/group/test_assignor.py` checks an upper bound.

Sources: RangeAssignor, RoundRobinAssignor, AbstractStickyAssignor, CooperativeStickyAssignor; KIP-54,
KIP-341, KIP-429.
Not implemented: rack awareness (KIP-881). Racks are passed along but not used.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import Enum
from typing import Final

import msgspec

from streamlog.core.group.consumer_protocol import (
    NO_GENERATION,
    Subscription,
    decode_cooperative_user_data,
    decode_sticky_user_data,
    encode_sticky_user_data,
)
from streamlog.record import TopicPartition

type Assignments = dict[str, list[TopicPartition]]
"""The partitions assigned to each member id. Every member has an entry."""

type AssignFunction = Callable[[Mapping[str, int], Mapping[str, Subscription]], Assignments]


class RebalanceProtocol(Enum):
    EAGER = 0
    """A member revokes all of its partitions before it joins."""
    COOPERATIVE = 1
    """A member keeps its partitions during a rebalance and revokes only those that move."""


class Assignor(msgspec.Struct, frozen=True):
    """An assignment strategy, identified by its Kafka name."""

    name: str
    protocol: RebalanceProtocol
    assign: AssignFunction
    """Computes the assignments from each topic's partition count and each member's subscription."""

    def user_data(self, owned: Sequence[TopicPartition], generation: int) -> bytes | None:
        """Return the user data that a member adds to its subscription for this strategy."""
        if self.name == "sticky":
            return encode_sticky_user_data(owned, generation)
        # cooperative-sticky needs none, because a v2 subscription has fields for `owned` and `generation`.
        return None


def member_order(subscriptions: Mapping[str, Subscription]) -> list[str]:
    """Sort static members by instance id, then the others by member id, so restarts keep the order."""

    def order(member_id: str) -> tuple[bool, str, str]:
        instance_id = subscriptions[member_id].group_instance_id
        return (instance_id is None, instance_id or "", member_id)

    return sorted(subscriptions, key=order)


def _members_by_topic(
    partitions: Mapping[str, int], subscriptions: Mapping[str, Subscription]
) -> dict[str, list[str]]:
    """Return the subscribers of each existing topic, in member order, with topics sorted by name."""
    members: dict[str, list[str]] = {}
    for member_id in member_order(subscriptions):
        for topic in dict.fromkeys(subscriptions[member_id].topics):
            if partitions.get(topic, 0) > 0:
                members.setdefault(topic, []).append(member_id)
    return {topic: members[topic] for topic in sorted(members)}


# -- range, roundrobin -------------------------------------------------------------------------------------


def assign_range(partitions: Mapping[str, int], subscriptions: Mapping[str, Subscription]) -> Assignments:
    """Split each topic into contiguous ranges. If they are uneven, the first members get one more.

    Topics with the same partition count and subscribers are split the same way, so co-partitioned topics can
    be joined.
    """
    assignments: Assignments = {member_id: [] for member_id in member_order(subscriptions)}
    for topic, members in _members_by_topic(partitions, subscriptions).items():
        quota, longer_runs = divmod(partitions[topic], len(members))
        start = 0
        for position, member_id in enumerate(members):
            end = start + quota + (position < longer_runs)
            assignments[member_id].extend([TopicPartition(topic, number) for number in range(start, end)])
            start = end
    return assignments


def assign_round_robin(
    partitions: Mapping[str, int], subscriptions: Mapping[str, Subscription]
) -> Assignments:
    """Assign the partitions to the members in rotation, skipping members that do not subscribe."""
    order = member_order(subscriptions)
    assignments: Assignments = {member_id: [] for member_id in order}
    position = 0
    for topic, members in _members_by_topic(partitions, subscriptions).items():
        subscribers = frozenset(members)
        for number in range(partitions[topic]):
            while order[position] not in subscribers:
                position = (position + 1) % len(order)
            assignments[order[position]].append(TopicPartition(topic, number))
            position = (position + 1) % len(order)
    return assignments


# -- sticky ------------------------------------------------------------------------------------------------


def assign_sticky(partitions: Mapping[str, int], subscriptions: Mapping[str, Subscription]) -> Assignments:
    """Balance the partitions as evenly as possible while preserving as many assignments as possible."""
    claims: dict[str, tuple[Sequence[TopicPartition], int]] = {}
    for member_id, subscription in subscriptions.items():
        # Eager members own nothing when they join, so their previous assignment is only in the user data.
        previous, generation = decode_sticky_user_data(subscription.user_data)
        if not previous and subscription.owned:
            previous, generation = subscription.owned, subscription.generation
        claims[member_id] = (previous, generation)
    return _StickyBalance(partitions, subscriptions, claims).run()


def assign_cooperative_sticky(
    partitions: Mapping[str, int], subscriptions: Mapping[str, Subscription]
) -> Assignments:
    """Compute the sticky assignment, omitting partitions that another member still holds.

    Those partitions stay unassigned in this round. Their owners notice that they lost them, revoke them and
    rejoin (KIP-429), and the next round assigns them.
    """
    claims: dict[str, tuple[Sequence[TopicPartition], int]] = {}
    holders: dict[TopicPartition, set[str]] = {}
    for member_id, subscription in subscriptions.items():
        generation = subscription.generation
        if generation == NO_GENERATION:
            generation = decode_cooperative_user_data(subscription.user_data)
        claims[member_id] = (subscription.owned, generation)
        for partition in subscription.owned:
            holders.setdefault(partition, set()).add(member_id)
    target = _StickyBalance(partitions, subscriptions, claims).run()
    # A member that already holds its target partition keeps it, even if another member has an older claim to
    # it. Revoking it would only cause an extra move.
    return {
        member_id: [partition for partition in assigned if member_id in holders.get(partition, {member_id})]
        for member_id, assigned in target.items()
    }


class _StickyBalance:
    """One run of the sticky algorithm (see the module docstring). Members are indexes in member order."""

    def __init__(
        self,
        partitions: Mapping[str, int],
        subscriptions: Mapping[str, Subscription],
        claims: Mapping[str, tuple[Sequence[TopicPartition], int]],
    ) -> None:
        self._partitions = partitions
        self._member_ids = member_order(subscriptions)
        numbers = {member_id: number for number, member_id in enumerate(self._member_ids)}
        self._subscribers = {
            topic: [numbers[member_id] for member_id in members]
            for topic, members in _members_by_topic(partitions, subscriptions).items()
        }
        self._loads = [0] * len(self._member_ids)
        # For each member, topic -> partition numbers in order of assignment. The most recently assigned
        # partitions are moved first, because no consumer is reading them yet.
        self._held: list[dict[str, list[int]]] = [{} for _ in self._member_ids]
        self._claims = [claims[member_id] for member_id in self._member_ids]

    def run(self) -> Assignments:
        self._assign_unclaimed(self._keep_claims())
        self._even_out()
        return {
            member_id: [
                TopicPartition(topic, number) for topic, numbers in held.items() for number in numbers
            ]
            for member_id, held in zip(self._member_ids, self._held, strict=True)
        }

    def _keep_claims(self) -> dict[TopicPartition, int]:
        """Keep the valid claims (step 1), and return the owner of each kept partition."""
        owners: dict[TopicPartition, int] = {}
        generations: dict[TopicPartition, int] = {}
        disputed: set[TopicPartition] = set()
        for member, (claimed, generation) in enumerate(self._claims):
            for partition in dict.fromkeys(claimed):
                known = generations.get(partition)
                if known is None or generation > known:
                    owners[partition] = member
                    generations[partition] = generation
                    disputed.discard(partition)
                elif generation == known:
                    disputed.add(partition)
        subscribers = {topic: frozenset(members) for topic, members in self._subscribers.items()}
        kept: dict[TopicPartition, int] = {}
        for partition, member in owners.items():
            topic, number = partition
            exists = topic in subscribers and 0 <= number < self._partitions[topic]
            if exists and partition not in disputed and member in subscribers[topic]:
                kept[partition] = member
                self._give(member, topic, number)
        return kept

    def _assign_unclaimed(self, kept: Mapping[TopicPartition, int]) -> None:
        """Assign the remaining partitions (step 2), starting with the most constrained topics."""
        loads = self._loads
        for topic in sorted(self._subscribers, key=lambda topic: (len(self._subscribers[topic]), topic)):
            subscribers = self._subscribers[topic]
            for number in range(self._partitions[topic]):
                if (topic, number) not in kept:
                    self._give(min(subscribers, key=loads.__getitem__), topic, number)

    def _even_out(self) -> None:
        """Balance the loads by moving partitions along chains, starting from the most loaded member (step 3).

        If no chain from that member improves the balance, it and all members reachable from it are `settled`.
        Each of them has at most one partition fewer than that member. The other members have no more
        partitions than that member, so moving one of their partitions to a settled member cannot improve the
        balance. Later searches therefore skip settled members.
        """
        loads = self._loads
        settled: set[int] = set()
        unsettled = list(range(len(loads)))
        while unsettled:
            source = max(unsettled, key=loads.__getitem__)  # on a tie, the first in member order
            chain, reached = self._chain(source, settled)
            if chain:
                for giver, topic, taker in chain:
                    self._give(taker, topic, self._held[giver][topic].pop())
                    loads[giver] -= 1
                    if not self._held[giver][topic]:
                        del self._held[giver][topic]
            else:
                settled.update(reached)
                unsettled = [member for member in unsettled if member not in settled]

    def _chain(self, source: int, settled: set[int]) -> tuple[list[tuple[int, str, int]], Iterable[int]]:
        """Find the shortest chain of (giver, topic, taker) to a member with at least two fewer partitions.

        If there is none, return an empty chain and all members that were reached.
        """
        loads, load_max = self._loads, self._loads[source] - 2
        came_from: dict[int, tuple[int, str]] = {source: (source, "")}
        seen_topics: set[str] = set()
        frontier = [source]
        while frontier:
            following: list[int] = []
            for giver in frontier:
                for topic in reversed(self._held[giver]):
                    if topic in seen_topics:
                        continue
                    seen_topics.add(topic)
                    takers = [m for m in self._subscribers[topic] if m not in came_from and m not in settled]
                    for taker in takers:
                        came_from[taker] = (giver, topic)
                    following.extend(takers)
                    if takers:
                        target = min(takers, key=loads.__getitem__)
                        if loads[target] <= load_max:
                            return self._walk_back(target, came_from), ()
            frontier = following
        return [], came_from

    @staticmethod
    def _walk_back(target: int, came_from: Mapping[int, tuple[int, str]]) -> list[tuple[int, str, int]]:
        """Return the chain in reverse order, so that each member gives a partition before it takes one."""
        chain: list[tuple[int, str, int]] = []
        taker = target
        while came_from[taker][0] != taker:
            giver, topic = came_from[taker]
            chain.append((giver, topic, taker))
            taker = giver
        return chain

    def _give(self, member: int, topic: str, number: int) -> None:
        self._held[member].setdefault(topic, []).append(number)
        self._loads[member] += 1


RANGE: Final = Assignor("range", RebalanceProtocol.EAGER, assign_range)
ROUND_ROBIN: Final = Assignor("roundrobin", RebalanceProtocol.EAGER, assign_round_robin)
STICKY: Final = Assignor("sticky", RebalanceProtocol.EAGER, assign_sticky)
COOPERATIVE_STICKY: Final = Assignor(
    "cooperative-sticky", RebalanceProtocol.COOPERATIVE, assign_cooperative_sticky
)

ASSIGNORS: Final[Mapping[str, Assignor]] = {
    assignor.name: assignor for assignor in (RANGE, ROUND_ROBIN, STICKY, COOPERATIVE_STICKY)
}
