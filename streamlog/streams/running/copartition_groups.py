"""Find the inputs and repartition topics whose equal keys must be in partitions with the same number.

An *origin* is a source or a repartition step. Origins belong to one group if their records reach the same
join or the same store without being repartitioned again.
"""

lazy from collections.abc import Iterable, Mapping

from streamlog.streams.rows.topology import Node, RepartitionNode, StoreSpec, Topology
from streamlog.streams.running.key_placement import HASHES, KeyPlacement


class CopartitionGroup:
    """Origins that must be co-partitioned, and the evidence of how their inputs are partitioned."""

    def __init__(self, stores: Mapping[Node, list[StoreSpec]], partitions_of: Mapping[str, int]) -> None:
        self.stores = stores
        """The stores that each origin's records reach."""
        self.sources = {node: node.topic for node in stores if node.topic is not None}
        self.moves = [node for node in stores if isinstance(node, RepartitionNode)]
        counts = [partitions_of[topic] for topic in self.sources.values()]
        self.partitions = max(counts + [move.partitions for move in self.moves])
        self.placements = {topic: KeyPlacement(self.partitions) for topic in self.sources.values()}
        self.partitioner: str | None = None
        """The partitioner of the group's repartition topics, once it is chosen."""
        self._has_split_key = False
        """Whether two inputs have the same key in different partitions."""

    @property
    def stateful_moves(self) -> list[RepartitionNode]:
        """The repartition steps that decide where state is kept, so that their partitioner cannot change."""
        return [move for move in self.moves if self.stores[move] and not move.is_inline]

    def add(self, topic: str, partition: int, keys: Iterable[bytes | None]) -> None:
        """Take note of some keys of an input partition."""
        present = list(filter(None, keys))  # librdkafka treats an empty key like a missing one
        self.placements[topic].add(partition, present)
        for other, placement in self.placements.items():
            if other != topic and any(placement.keys.get(key, partition) != partition for key in present):
                self._has_split_key = True

    @property
    def has_misplaced_keys(self) -> bool:
        """Whether the evidence shows that equal keys end up in different partitions.

        Inputs that share a custom partitioner are co-partitioned, even though they fit no known one.
        """
        placements = self.placements.values()
        candidates = [self.partitioner] if self.moves and self.partitioner else HASHES
        if any(all(placement.fits(name) for placement in placements) for name in candidates):
            return False
        return (
            bool(self.moves) or self._has_split_key or any(placement.is_certain for placement in placements)
        )


def copartition_groups(topology: Topology, partitions_of: Mapping[str, int]) -> list[CopartitionGroup]:
    """Return the groups of a planned topology, except those that cannot misplace a key."""
    groups = all_groups(topology, partitions_of)
    return [group for group in groups if group.partitions > 1 and (group.moves or len(group.placements) > 1)]


def all_groups(topology: Topology, partitions_of: Mapping[str, int]) -> list[CopartitionGroup]:
    """Return the groups of a planned topology."""
    origins: dict[Node, set[Node]] = {}
    stores: dict[Node, list[StoreSpec]] = {}
    members: dict[Node, frozenset[Node]] = {}
    for node in topology.nodes:
        if node.topic is not None or isinstance(node, RepartitionNode):
            origins[node], stores[node], members[node] = {node}, [], frozenset({node})
            continue
        origins[node] = {origin for parent in node.parents for origin in origins[parent]}
        if node.store is not None:
            for origin in origins[node]:
                stores[origin].append(node.store)
        if node.meets or node.store is not None:
            united = frozenset(member for origin in origins[node] for member in members[origin])
            members.update(dict.fromkeys(united, united))
    return [
        CopartitionGroup(
            {origin: specs for origin, specs in stores.items() if origin in united}, partitions_of
        )
        for united in dict.fromkeys(members.values())
    ]
