"""Lay out a directed graph in columns, from left to right.

1. Edges that close a cycle are reversed for the layout.
2. A node's column is the length of the longest path to it.
3. An edge that spans several columns reserves a lane in each, so that it does not cross a node.
4. The nodes of a column are ordered and placed by the average position of their neighbors.

The result depends only on the graph, so nodes move only when the graph changes.
"""

from collections.abc import Hashable, Iterable, Mapping, Sequence
from functools import lru_cache
from graphlib import TopologicalSorter
from itertools import pairwise
from typing import Final, NamedTuple

NODE_WIDTH: Final = 168
NODE_HEIGHT: Final = 52
COLUMN_WIDTH: Final = 244
LEFT: Final = 20.5
TOP: Final = 48.5
GAP: Final = 26
LANE_HEIGHT: Final = 14
WIDTH_MIN: Final = 1186
SWEEPS: Final = 4
HUB_NEIGHBORS: Final = 10

type Edge = tuple[str, str]
type Neighbors = Mapping[Hashable, list[Hashable]]


class Route(NamedTuple):
    """An edge as an SVG path, its arrowhead, and the center of its label."""

    path: str
    head: str
    label: tuple[float, float]
    is_long: bool


class Layout(NamedTuple):
    """The top left corner and the column of each node, and the route of each edge."""

    width: int
    height: int
    corners: dict[str, tuple[float, float]]
    columns: dict[str, int]
    routes: dict[Edge, Route]


def neighborhood(edges: Iterable[Edge], center: str, count_max: int) -> list[str]:
    """Return the nodes that are closest to `center`, in either direction.

    A node with many neighbors, such as a producer of every topic, is a dead end unless it is the center.
    """
    near: dict[str, list[str]] = {}
    for source, target in edges:
        near.setdefault(source, []).append(target)
        near.setdefault(target, []).append(source)
    found, seen = [center], {center}
    for node in found:
        others = near.get(node, [])
        for other in others if node == center or len(others) <= HUB_NEIGHBORS else ():
            if other not in seen and len(found) < count_max:
                seen.add(other)
                found.append(other)
    return found


def _back_edges(nodes: Sequence[str], edges: Sequence[Edge]) -> set[Edge]:
    """Return edges whose removal leaves no cycle, found by a depth-first search from the sources."""
    after: dict[str, list[str]] = {node: [] for node in nodes}
    for source, target in edges:
        after[source].append(target)
    targets = {target for _, target in edges}
    is_open: dict[str, bool] = {}
    back = set()
    for root in sorted(nodes, key=lambda node: node in targets):
        stack = [] if root in is_open else [(root, iter(after[root]))]
        while stack:
            node, following = stack[-1]
            is_open[node] = True
            other = next(following, None)
            if other is None:
                is_open[stack.pop()[0]] = False
            elif is_open.get(other):
                back.add((node, other))
            elif other not in is_open:
                stack.append((other, iter(after[other])))
    return back


def _columns(
    nodes: Sequence[str], edges: Sequence[Edge], first: frozenset[str], last: frozenset[str]
) -> dict[str, int]:
    before: dict[str, list[str]] = {node: [] for node in nodes}
    for source, target in edges:
        before[target].append(source)
    columns: dict[str, int] = {}
    for node in TopologicalSorter(before).static_order():
        least = int(bool(first) and node not in first)
        columns[node] = max([least, *(columns[other] + 1 for other in before[node])])
    end = max(columns.values(), default=0)
    sources = {source for source, _ in edges}
    final = [node for node in nodes if node in last and node not in sources]
    if final and any(column == end and node not in final for node, column in columns.items()):
        end += 1
    return columns | dict.fromkeys(final, end)


def _height(node: Hashable) -> float:
    return NODE_HEIGHT if isinstance(node, str) else LANE_HEIGHT


def _place(column: list[Hashable], wanted: Mapping[Hashable, float], centers: dict[Hashable, float]) -> None:
    """Place the nodes of a column in order, without overlap, and as close as possible to where they want."""
    offsets, offset = [], 0.0
    for node in column:
        offsets.append(offset + _height(node) / 2)
        offset += _height(node) + GAP
    blocks: list[tuple[float, int]] = []  # the sum of the shifts that adjacent nodes want, and their number
    for node, own in zip(column, offsets, strict=True):
        total, count = wanted[node] - own, 1
        while blocks and blocks[-1][0] / blocks[-1][1] > total / count:
            previous = blocks.pop()
            total, count = total + previous[0], count + previous[1]
        blocks.append((total, count))
    shifts = [total / count for total, count in blocks for _ in range(count)]
    centers.update({node: own + shift for node, own, shift in zip(column, offsets, shifts, strict=True)})


def _arrange(columns: list[list[Hashable]], before: Neighbors, after: Neighbors) -> dict[Hashable, float]:
    """Return the vertical center of each node of one connected component."""
    centers: dict[Hashable, float] = {}
    for column in columns:
        _place(column, dict.fromkeys(column, 0), centers)
    for sweep in range(2 * SWEEPS + 1):
        near, order = (after, columns[::-1]) if sweep % 2 else (before, columns)
        for column in order:
            wanted = {
                node: sum(centers[neighbor] for neighbor in near[node]) / len(near[node])
                if near[node]
                else centers[node]
                for node in column
            }
            column.sort(key=wanted.__getitem__)
            _place(column, wanted, centers)
    return centers


def _centers(
    nodes: Sequence[str], chains: Mapping[Edge, list[Hashable]], columns: dict[Hashable, int]
) -> dict[Hashable, float]:
    """Arrange each connected component, and stack the components with the largest at the top."""
    before: dict[Hashable, list[Hashable]] = {node: [] for node in columns}
    after: dict[Hashable, list[Hashable]] = {node: [] for node in columns}
    for chain in chains.values():
        for source, target in pairwise(chain):
            after[source].append(target)
            before[target].append(source)
    components, seen = [], set[Hashable]()
    for root in nodes:
        if root not in seen:
            members: list[Hashable] = [root]
            seen.add(root)
            for node in members:
                new = [
                    neighbor for neighbor in dict.fromkeys(before[node] + after[node]) if neighbor not in seen
                ]
                seen.update(new)
                members += new
            components.append(members)
    centers, top = {}, TOP
    count = max(columns.values(), default=0) + 1
    for members in sorted(components, key=len, reverse=True):
        found = _arrange(
            [[member for member in members if columns[member] == at] for at in range(count)], before, after
        )
        shift = top - min(center - _height(node) / 2 for node, center in found.items())
        centers.update({node: round(center + shift - 0.5) + 0.5 for node, center in found.items()})
        top = max(centers[node] + _height(node) / 2 for node in members) + GAP
    return centers


def _ports(
    chains: Mapping[Edge, list[Hashable]], centers: Mapping[Hashable, float], end: int
) -> dict[Edge, float]:
    """Spread the edges that leave (`end` is 0) or enter (-1) a node along its side."""
    by_node: dict[Hashable, list[Edge]] = {}
    for edge in sorted(chains, key=lambda edge: centers[chains[edge][1 if end == 0 else -2]]):
        by_node.setdefault(chains[edge][end], []).append(edge)
    return {
        edge: round(centers[node] + (index - (len(edges) - 1) / 2) * min(14, 36 / len(edges)), 1)
        for node, edges in by_node.items()
        for index, edge in enumerate(edges)
    }


def _route(column: int, heights: list[float], is_reversed: bool) -> Route:
    """Return the route from a column through the given heights in the following ones."""
    x = LEFT + column * COLUMN_WIDTH + NODE_WIDTH
    start, gap = x, COLUMN_WIDTH - NODE_WIDTH
    path = f"M{x} {heights[0]}"
    for index, (y, next_y) in enumerate(pairwise(heights), 2):
        is_last = index == len(heights)
        path += f"C{x + gap / 2} {y} {x + gap / 2} {next_y} {x + gap - 6 * (is_last and not is_reversed)} {next_y}"
        x += gap if is_last else COLUMN_WIDTH
        path += "" if is_last else f"H{x}"
    head = (
        f"M{start + 7} {heights[0] - 4.5}l-7 4.5 7 4.5z"
        if is_reversed
        else f"M{x - 7} {heights[-1] - 4.5}l7 4.5-7 4.5z"
    )
    if len(heights) == 2:
        return Route(path, head, (start + gap / 2 - 3, sum(heights) / 2), False)
    middle = len(heights) // 2
    return Route(
        path, head, (LEFT + (column + middle) * COLUMN_WIDTH + NODE_WIDTH / 2, heights[middle]), True
    )


@lru_cache(maxsize=16)
def lay_out(
    nodes: tuple[str, ...],
    edges: tuple[Edge, ...],
    first: frozenset[str] = frozenset(),
    last: frozenset[str] = frozenset(),
) -> Layout:
    """Lay out a graph without self-loops.

    The first column is reserved for the nodes in `first`, and the last for those in `last` that have no
    outgoing edge.
    """
    back = _back_edges(nodes, edges)
    forward = {edge: (edge[1], edge[0]) if edge in back else edge for edge in edges}
    of_nodes = _columns(nodes, list(forward.values()), first, last)
    columns: dict[Hashable, int] = {node: of_nodes[node] for node in nodes}
    chains: dict[Edge, list[Hashable]] = {}
    for edge, (source, target) in forward.items():
        lanes: dict[Hashable, int] = {(edge, at): at for at in range(columns[source] + 1, columns[target])}
        columns.update(lanes)
        chains[edge] = [source, *lanes, target]
    centers = _centers(nodes, chains, columns)
    starts, ends = _ports(chains, centers, 0), _ports(chains, centers, -1)
    routes = {
        edge: _route(
            columns[chain[0]],
            [starts[edge], *(centers[node] for node in chain[1:-1]), ends[edge]],
            edge in back,
        )
        for edge, chain in chains.items()
    }
    corners = {node: (LEFT + columns[node] * COLUMN_WIDTH, centers[node] - NODE_HEIGHT / 2) for node in nodes}
    width = max([WIDTH_MIN, *(x + NODE_WIDTH + LEFT - 1 for x, _ in corners.values())])
    height = max([TOP, *(center + _height(node) / 2 for node, center in centers.items())]) + 26
    return Layout(int(width), int(height), corners, of_nodes, routes)
