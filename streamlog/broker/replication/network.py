"""The simulated network among the brokers and the metadata log, with fault injection.

The network delivers every message immediately until a fault is injected. See `Network` for the faults.

Invariants:
 1. Faults are symmetric: a fault from a to b also applies from b to a.
 2. A new fault takes effect with the next message. A shorter delay also applies to the messages in flight.
    `on_change` wakes the threads that wait for a link.

Not implemented: bandwidth limits, reordering within a link (a link models a TCP connection), and faults
between clients and brokers.
"""

from collections.abc import Callable, Iterable
from typing import Final, Union

from streamlog.config.durations import Duration, in_unit_of
from streamlog.errors import ConfigError, NetworkError
lazy from streamlog.runtime import RandomSource

METADATA: Final = "metadata"
DELAY_MS_MAX: Final = 3_600_000

type Node = Union[int, str]  # noqa: UP007
"""A broker id, or METADATA."""


class Network:
    """The simulated network between the brokers of a cluster, for fault injection.

    Get it from `Cluster.network`. Use `partition`, `delay` and `drop` to inject faults, and `heal` to remove
    them. Each node of the network is a broker id or `"metadata"`, the metadata log through which brokers
    renew their sessions and learn their roles.

    Faults apply in both directions of a link. A lost message raises no error: the sender times out waiting
    for the response. Clients are not part of this network and can reach every running broker. Any thread may
    query the network.

    Attributes:
        is_perfect: Whether the network currently has no faults.
        messages_lost: The number of messages lost so far.
        on_change: Callbacks that are called without arguments whenever a fault is injected or removed.

    Example:
        ```python
        with streamlog.open(":memory:", brokers=3) as cluster:
            cluster.network.partition({0}, {1, 2})  # isolate broker 0
            cluster.network.delay(1, 2, ms=50)
            cluster.network.heal()
        ```
    """

    def __init__(self, nodes: Callable[[], list[int]], chance: RandomSource) -> None:
        """Create a network without faults.

        Args:
            nodes: A function that returns the ids of all brokers.
            chance: The random number generator that decides which messages are dropped.
        """
        self._nodes = nodes
        self._random = chance
        self._groups: tuple[frozenset[Node], ...] = ()
        self._delays: dict[frozenset[Node], int] = {}
        self._drops: dict[frozenset[Node], float] = {}
        self.is_perfect = True
        """Whether the network currently has no faults."""
        self.on_change: list[Callable[[], object]] = []
        self.messages_lost = 0

    def __repr__(self) -> str:
        if self.is_perfect:
            return "<Network perfect>"
        faults = ["/".join(sorted(map(str, group))) for group in self._groups]
        faults += [f"{_name(link)} {ms} ms" for link, ms in self._delays.items()]
        faults += [f"{_name(link)} drops {share:g}" for link, share in self._drops.items()]
        return f"<Network {', '.join(faults)}>"

    # -- faults ----------------------------------------------------------------------------------------------

    def partition(self, *groups: Iterable[Node]) -> None:
        """Split the network by cutting all links between the given groups of nodes.

        Each call replaces the previous split. Brokers that are in no group keep all their links. Unless a
        group names `"metadata"`, the metadata log stays with the largest group. If several groups are equally
        large, it stays with the one that has the lowest broker id.

        Args:
            *groups: Two or more groups of nodes, for example `{0}, {1, 2}`.

        Raises:
            ConfigError: There are fewer than two groups, a group is empty, or a node is unknown or is in more
                than one group.
        """
        named = [
            frozenset(map(self._checked, group)) if _is_group(group) else frozenset() for group in groups
        ]
        if len(named) < 2 or not all(named):
            raise ConfigError(
                f"invalid partition({', '.join(map(repr, groups))}): expected two or more groups of "
                f"brokers, such as partition({{0}}, {{1, 2}})",
                option="groups",
                value=groups,
                allowed="two or more groups",
            )
        members = [node for group in named for node in group]
        for node in members:
            if members.count(node) > 1:
                raise ConfigError(
                    f"invalid partition{tuple(map(set, named))}: {node!r} is in two groups",
                    option="groups",
                    value=node,
                    allowed="each broker in one group",
                )
        if METADATA not in members:
            largest = max(named, key=lambda group: (len(group), -min(int(node) for node in group)))
            named = [group | {METADATA} if group is largest else group for group in named]
        self._groups = tuple(named)
        self._changed()

    def delay(self, a: Node, b: Node, ms: Duration) -> None:
        """Delay every message between two nodes.

        Args:
            a: A broker id or `"metadata"`.
            b: The node at the other end of the link.
            ms: The delay in milliseconds, at most 3,600,000 (one hour). 0 removes the delay.

        Raises:
            ConfigError: `ms` is not an integer in that range, a node is unknown, or `a` equals `b`.
        """
        ms = in_unit_of("ms", ms)
        if isinstance(ms, bool) or not isinstance(ms, int) or not 0 <= ms <= DELAY_MS_MAX:
            raise ConfigError(
                f"invalid delay(ms={ms!r}): expected an integer from 0 to {DELAY_MS_MAX}",
                option="ms",
                value=ms,
                allowed=f"0 to {DELAY_MS_MAX}",
            )
        link = self._link(a, b)
        self._delays = {**self._delays, link: ms}
        if not ms:
            del self._delays[link]
        self._changed()

    def drop(self, a: Node, b: Node, probability: float = 1.0) -> None:
        """Drop some or all of the messages between two nodes.

        Args:
            a: A broker id or `"metadata"`.
            b: The node at the other end of the link.
            probability: The probability that a message is lost, from 0 to 1. 0 removes the fault.

        Raises:
            ConfigError: `probability` is not a number in that range, a node is unknown, or `a` equals `b`.
        """
        if (
            isinstance(probability, bool)
            or not isinstance(probability, (int, float))
            or not 0 <= probability <= 1
        ):
            raise ConfigError(
                f"invalid drop(probability={probability!r}): expected a number from 0 to 1",
                option="probability",
                value=probability,
                allowed="0 to 1",
            )
        link = self._link(a, b)
        self._drops = {**self._drops, link: float(probability)}
        if not probability:
            del self._drops[link]
        self._changed()

    def heal(self) -> None:
        """Remove all network faults: the partition, delays and message loss. Delayed messages arrive now."""
        self._groups = ()
        self._delays = {}
        self._drops = {}
        self._changed()

    # -- messages --------------------------------------------------------------------------------------------

    def is_cut(self, a: Node, b: Node) -> bool:
        """Check whether the link between two nodes is cut.

        Args:
            a: A broker id or `"metadata"`.
            b: The node at the other end of the link.

        Returns:
            True if a network partition separates the nodes or the link drops every message.
        """
        if self.is_perfect:
            return False
        of_a = None
        of_b = None
        for group in self._groups:
            if a in group:
                of_a = group
            if b in group:
                of_b = group
        if of_a is not None and of_b is not None and of_a is not of_b:
            return True
        return self._drops.get(frozenset((a, b)), 0.0) >= 1.0

    def is_prompt(self, a: Node, b: Node) -> bool:
        """Check whether every message between two nodes arrives immediately.

        Args:
            a: A broker id or `"metadata"`.
            b: The node at the other end of the link.

        Returns:
            True if the link is not cut and has no delay or message loss.
        """
        if self.is_perfect:
            return True
        link = frozenset((a, b))
        return not self.is_cut(a, b) and link not in self._delays and link not in self._drops

    def delay_ms(self, source: Node, target: Node) -> int:
        """Return the current delay of a link.

        Args:
            source: The sending node.
            target: The receiving node.

        Returns:
            The delay in milliseconds, or 0 if the link has none.
        """
        return self._delays.get(frozenset((source, target)), 0)

    def loses(self, source: Node, target: Node) -> bool:
        """Decide whether a message that is due now is lost. Brokers call this method.

        The result is random if the link drops only some messages. A loss is counted in `messages_lost`.

        Args:
            source: The sending node.
            target: The receiving node.

        Returns:
            True if the message is lost.
        """
        if self.is_perfect:
            return False
        share = self._drops.get(frozenset((source, target)), 0.0)
        if self.is_cut(source, target) or (share and self._random.getrandbits(32) < share * 2**32):
            self.messages_lost += 1
            return True
        return False

    def _link(self, a: Node, b: Node) -> frozenset[Node]:
        link = frozenset((self._checked(a), self._checked(b)))
        if len(link) != 2:
            raise ConfigError(
                f"invalid link: expected two different nodes, got {a!r} twice",
                option="link",
                value=a,
                allowed="two brokers",
            )
        return link

    def _checked(self, node: Node) -> Node:
        known = self._nodes()
        if node != METADATA and (isinstance(node, bool) or node not in known):
            raise ConfigError(
                f"unknown broker {node!r}; valid nodes: {', '.join(map(str, known))} and {METADATA!r}",
                option="broker",
                value=node,
                allowed=f"{', '.join(map(str, known))} or {METADATA!r}",
            )
        return node

    def _changed(self) -> None:
        self.is_perfect = not (self._groups or self._delays or self._drops)
        for callback in list(self.on_change):
            callback()


def is_lossless(network: Network, a: Node, b: Node) -> bool:
    """Return whether every message between two nodes arrives, although it may be delayed."""
    return not network.is_cut(a, b) and frozenset((a, b)) not in network._drops


def remove_delays(network: Network) -> None:
    """Remove the delays of all links, and keep the other faults."""
    if network._delays:
        network._delays = {}
        network._changed()


class Transit:
    """The time that one message spends on a link. It shortens if the link's delay is lowered meanwhile."""

    def __init__(self, network: Network, source: Node, target: Node, sent_ms: int) -> None:
        self._network = network
        self._link = (source, target)
        self._sent_ms = sent_ms
        self._delay_ms = network.delay_ms(source, target)

    def arrival_ms(self) -> int:
        """Return the time at which the message arrives, unless it is lost."""
        self._delay_ms = min(self._delay_ms, self._network.delay_ms(*self._link))
        return self._sent_ms + self._delay_ms


def down(broker_id: int) -> NetworkError:
    """Build the error for a call to a stopped broker. It is retriable, and the request may have run."""
    return NetworkError(
        f"broker {broker_id} is down; start it with cluster.brokers[{broker_id}].start()", broker_id=broker_id
    )


def _name(link: frozenset[Node]) -> str:
    return "-".join(sorted(map(str, link)))


def _is_group(group: object) -> bool:
    return isinstance(group, Iterable) and not isinstance(group, str)  # a string is not a group of nodes
