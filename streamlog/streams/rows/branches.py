"""Identify the branch of a program in which a record failed, so that its resent copy reaches only that one.

    source --+--> count('seen')                     three branches: the source, and the two chains after it
             +--> map(parse) --> to('parsed')

A branch is a chain of steps without a fork or a merge. The step that failed has usually been edited by the time the
copy arrives, so a branch is recognized by its *ends*: the outputs, stores and repartition topics that it leads to.
Its steps are compared only if that is not enough. This module does no I/O.
"""

from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple
from zlib import crc32

import msgspec

from streamlog.streams.rows.topology import Node, Subtopology, reached


class Branch(msgspec.Struct, frozen=True, array_like=True):
    """A branch as a dead letter stores it. Names and steps are checksums.

    Attributes:
        ends: Its ends.
        others: The other ends that the records of its topic had.
        peers: The steps and functions of each branch with the same ends.
        index: Its position among those.
        repeated: A step before the failure that must not get the record twice, but cannot be bypassed.
        changelogs: The changelog ID of each store after it. A rebuild or a reset changes it.
    """

    ends: frozenset[int]
    others: frozenset[int]
    peers: list[int]
    index: int
    repeated: str = ""
    changelogs: dict[str, int] = {}

    def __post_init__(self) -> None:
        if not 0 <= self.index < len(self.peers):
            raise ValueError("the index is out of range")


class Delivery(NamedTuple):
    """The steps that a copy is meant for, and the reason why it may still count twice, if there is one."""

    targets: list[Node]
    problem: str | None = None


class Branches:
    """The branches that the records of one topic take through a task."""

    def __init__(
        self,
        plan: Subtopology,
        topic: str,
        digest_of: Callable[[object], str],
        changelog_ids: Mapping[str, str],
    ) -> None:
        """Analyze a plan. `changelog_ids` has the topic ID of each store's changelog."""
        self.sources, self._digest_of, self._changelog_ids = plan.sources[topic], digest_of, changelog_ids
        nodes = list(dict.fromkeys([*plan.nodes, *plan.sends]))
        self._children = {node: [child for child in nodes if node in child.parents] for node in nodes}
        for move in plan.sends.keys() - self.sources:  # its readers get a record of another topic
            self._children[move] = []
        own = self.after(self.sources)
        self._parents = {
            node: [parent for parent in node.parents if parent in own and node in self._children[parent]]
            for node in nodes
            if node in own
        }
        self._chains: dict[Node, list[Node]] = {}
        self._heads: dict[Node, Node] = {}
        for node, parents in self._parents.items():
            is_continued = len(parents) == 1 and len(self._children[parents[0]]) == 1
            self._heads[node] = self._heads[parents[0]] if is_continued else node
            self._chains.setdefault(self._heads[node], []).append(node)
        self.has_forks = len(self._chains) > 1
        self._ends = {head: self._ends_of(head) for head in self._chains}
        self._all_ends = frozenset[int]().union(*self._ends.values())

    def after(self, nodes: Collection[Node]) -> set[Node]:
        """Return some steps and those after them."""
        return reached(nodes, self._children.__getitem__)

    def describe(self, failed: Node) -> Branch:
        """Describe the branch of a step. If a store precedes it, all readers of that store must see the copy."""
        before = reached(self._parents[failed], self._parents.__getitem__)
        earlier = [node for node in self._parents if node in before]
        head = self._heads[next((node for node in earlier if node.store), failed)]
        peers = [other for other, ends in self._ends.items() if ends == self._ends[head]]
        return Branch(
            self._ends[head],
            self._all_ends - self._ends[head],
            list(map(self._fingerprint, peers)),
            peers.index(head),
            next((f"{node!r:.80}" for node in earlier if not _is_repeatable(node)), ""),
            self._changelogs([head]),
        )

    def delivery(self, branches: list[Branch], step: str) -> Delivery:
        """Find the targets of a copy. Letters of earlier releases, and of plain chains, have only a `step`."""
        if not branches and len(named := [node for node in self._parents if repr(node) == step]) == 1:
            branches = [self.describe(named[0])]
        targets = [head for head in map(self._find, branches) if head is not None]
        if not targets or len(targets) < len(branches):
            if self.has_forks or any(branch.others & self._all_ends for branch in branches):
                return Delivery(
                    self.sources, f"the branch of {step} cannot be identified, so all branches get it"
                )
            targets = self.sources
        changelogs = self._changelogs(targets)
        for branch in branches:
            if branch.repeated:
                return Delivery(targets, f"it passes through {branch.repeated} again to reach {step}")
            for store, before in branch.changelogs.items():
                if changelogs.get(store, before) != before:
                    return Delivery(
                        targets, f"store {store!r} has been rebuilt from input that includes its original"
                    )
        return Delivery(targets)

    def reaches_store(self, targets: Collection[Node]) -> bool:
        """Return whether a copy passes a store, or a repartition topic that may lead to one, on its way."""
        steps = reached(targets, self._parents.__getitem__) | self.after(targets)
        return any(
            (node.store and not _is_repeatable(node)) or (node.kind == "move" and not self._children[node])
            for node in steps
        )

    def bypassed(self, targets: Collection[Node]) -> list[tuple[Node | None, Node]]:
        """Return the connections between steps that a copy must not take. The parent of a source is None."""
        path, later = reached(targets, self._parents.__getitem__), self.after(targets)
        return [
            *((None, source) for source in self.sources if source not in path),
            *(
                (parent, child)
                for parent in path - later
                for child in self._children[parent]
                if child not in path and parent.kind != "split"  # its other branches never had the record
            ),
        ]

    def _find(self, branch: Branch) -> Node | None:
        """Return the first step of a branch in this version of the program, if it can be identified."""
        wanted, own = branch.ends & self._all_ends, branch.peers[branch.index]
        if not wanted:  # its ends were renamed, if there is exactly one new branch
            new = [head for head, ends in self._ends.items() if ends.isdisjoint(branch.others)]
            firsts = [
                head for head in new if not any(self._heads[node] in new for node in self._parents[head])
            ]
            is_clear = len(firsts) == len(branch.peers) == 1 and branch.others <= self._all_ends
            same = firsts if is_clear else [head for head in new if self._fingerprint(head) == own]
            return same[0] if len(same) == 1 else None
        peers = [head for head, ends in self._ends.items() if ends & (branch.ends | branch.others) == wanted]
        if len(branch.peers) == 1:
            return next(iter([head for head in peers if self._ends[head] == wanted] or peers), None)
        prints = list(map(self._fingerprint, peers))
        if prints == branch.peers:
            return peers[branch.index]
        same = [head for head, each in zip(peers, prints, strict=True) if each == own]
        edited = [head for head, each in zip(peers, prints, strict=True) if each not in branch.peers]
        if len(same) == branch.peers.count(own) == 1:
            return same[0]
        return edited[0] if len(edited) == 1 and len(peers) == len(branch.peers) else None

    def _ends_of(self, head: Node) -> frozenset[int]:
        ends = (node for node in self.after([head]) if node.store or not self._children[node])
        return frozenset(_checksum(node.store.name if node.store else repr(node)) for node in ends)

    def _fingerprint(self, head: Node) -> int:
        steps = (node for node in self._chains[head] if node.kind != "to")
        return _checksum(repr([(node, *map(self._digest_of, node.functions)) for node in steps]))

    def _changelogs(self, heads: Collection[Node]) -> dict[str, int]:
        stores = {node.store.name for node in self.after(heads) if node.store} & self._changelog_ids.keys()
        return {name: _checksum(self._changelog_ids[name]) for name in sorted(stores)}


def _is_repeatable(node: Node) -> bool:
    """Return whether a step can get a record again without repeating an effect that has succeeded."""
    return node.kind in ("table", "to_table") or (node.store is None and node.kind != "flat_map")


def _checksum(text: str) -> int:
    return crc32(text.encode(errors="replace"))
