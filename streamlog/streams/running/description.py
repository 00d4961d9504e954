"""`app.describe()`: an application's topology as text and as an SVG diagram.

application 'shop', exactly once
  stream('lines', value=str)
    flat_map(split)
      group_by(function)
        == repartition through shop-words-repartition ==
"""

from html import escape
from typing import Final

from streamlog.streams.rows.topology import (
    Node,
    RepartitionNode,
    children_of,
    repartition_topic,
)
from streamlog.streams.tasks.store_signatures import unused
lazy from streamlog.streams.running.runnable import RunnableProgram

WIDTH, HEIGHT, GAP_X, GAP_Y = 260, 44, 40, 34


class Description(str):
    """The description of a topology. `svg` is its diagram, which notebooks display automatically."""

    svg: str

    def _repr_svg_(self) -> str:
        return self.svg


def describe(program: RunnableProgram) -> Description:
    """Describe a program's steps, with their stores and topics."""
    nodes = program.topology.nodes
    children = children_of(nodes)
    lines = [
        f"application {program.name!r}, {'exactly once' if program.options.exactly_once else 'at least once'}"
    ]
    visited: set[Node] = set()

    def visit(node: Node, depth: int) -> None:
        is_repeated = node in visited
        visited.add(node)
        lines.append("  " * depth + text_of(program, node) + (" (see above)" if is_repeated else ""))
        if not is_repeated:
            for child in children[node]:
                visit(child, depth + 1)

    program.topology.choose_table_logs()
    for node in nodes:
        if not node.parents:
            visit(node, 1)
    if program.has_cluster and (old := unused(program)):
        lines.append(f"  kept by an earlier program, and not used: {', '.join(map(repr, old))}")
    description = Description("\n".join(lines))
    description.svg = _diagram(program, nodes)
    return description


def text_of(program: RunnableProgram, node: Node) -> str:
    """Describe a node and the topics that it uses, in one line."""
    if isinstance(node, RepartitionNode):
        return f"== repartition through {repartition_topic(program.name, node.name)} =="
    text = repr(node)
    if node.store is not None:
        text += f"   [store {node.store.name!r}, kept in {program.log_topic(node.store)}]"
    return text


_STYLE: Final = "font:13px sans-serif"


def _columns(nodes: list[Node]) -> dict[Node, int]:
    """Assign a column to each node. A node's first child stays in its column, and others start new ones."""
    columns: dict[Node, int] = {}
    following = children_of(nodes)
    width = 0
    for source in nodes:
        waiting = [source]
        while waiting:
            chain: Node | None = waiting.pop()
            if chain in columns:
                continue
            while chain is not None:
                columns[chain] = width
                after = [node for node in following[chain] if node not in columns]
                waiting += reversed(after[1:])
                chain = after[0] if after else None
            width += 1
    return columns


def _line(above: tuple[int, int], below: tuple[int, int], taken: set[tuple[int, int]]) -> str:
    """Draw an edge. It changes column just below its start or, if a node is in the way, just above its end."""
    x, y, to_x, to_y = above[0] + WIDTH // 2, above[1] + HEIGHT, below[0] + WIDTH // 2, below[1]
    is_free = not any(column == below[0] and above[1] < row < to_y for column, row in taken)
    aside_y = y if is_free else to_y - GAP_Y
    rest = f"V{to_y}" if aside_y + GAP_Y < to_y else ""  # an empty segment would rotate the arrowhead
    return (
        f'<path d="M{x} {y}V{aside_y}C{x} {aside_y + GAP_Y} {to_x} {aside_y} {to_x} {aside_y + GAP_Y}{rest}" '
        'fill="none" stroke="#667" stroke-width="1.5" marker-end="url(#tip)"/>'
    )


def _diagram(program: RunnableProgram, nodes: list[Node]) -> str:
    """Draw the graph, with each node in the row given by its distance from the sources."""
    level: dict[Node, int] = {}
    for node in nodes:
        level[node] = 1 + max((level[parent] for parent in node.parents), default=-1)
    at = {
        node: (GAP_X + column * (WIDTH + GAP_X), GAP_Y + level[node] * (HEIGHT + GAP_Y))
        for node, column in _columns(nodes).items()
    }
    width = max((x for x, _ in at.values()), default=0) + WIDTH + GAP_X
    height = max((y for _, y in at.values()), default=0) + HEIGHT + GAP_Y
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}">',
        '<defs><marker id="tip" viewBox="0 0 8 8" refX="7" refY="4" markerWidth="7" markerHeight="7" '
        'orient="auto"><path d="M0 0L8 4L0 8z" fill="#667"/></marker></defs>',
        f'<rect width="{width}" height="{height}" fill="#fff"/>',
    ]
    parts += [_line(at[parent], at[node], set(at.values())) for node in nodes for parent in node.parents]
    for node in nodes:
        x, y = at[node]
        fill = "#ffe3c4" if isinstance(node, RepartitionNode) else "#d9ecd9" if node.store else "#e4ecf7"
        name = "repartition" if isinstance(node, RepartitionNode) else node.kind
        detail = node.detail if len(node.detail) <= 40 else f"{node.detail[:39]}…"
        parts.append(
            f"<g><title>{escape(text_of(program, node))}</title>"
            f'<rect x="{x}" y="{y}" width="{WIDTH}" height="{HEIGHT}" rx="6" fill="{fill}" stroke="#888"/>'
            f'<text x="{x + 10}" y="{y + 18}" style="{_STYLE};font-weight:bold">{escape(name)}</text>'
            f'<text x="{x + 10}" y="{y + 35}" style="{_STYLE}">{escape(detail)}</text></g>'
        )
    return "\n".join([*parts, "</svg>"])
