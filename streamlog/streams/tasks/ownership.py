"""Decide which steps of a task must copy their input before the application's functions get it.

    stream --+--> map(f) --> filter(g)      f gets copies. Its results belong to this branch, so g needs none
             +--> map(h)                    h gets the originals, because the other branch has finished with them

A value is *shared* if a store, another row or another branch can still reach it. `Node.shares` tells whether a step
makes its output shared, and `Node.modifies` whether it passes the values of its first parent to a function.

Invariant: a step in `Ownership.copying` continues with the copies, usually through `Task.owned`. The results of
a branch are therefore the same whether or not its input is shared.

Values that are always shared, such as the rows of a table in a join, are copied by the steps themselves.
"""

from collections.abc import Callable

from streamlog.streams.rows.topology import Node, RepartitionNode, Subtopology


class Ownership:
    """The steps of one subtopology that need copies.

    Attributes:
        copying: The steps with `Node.modifies` whose input is shared.
    """

    def __init__(self, plan: Subtopology, runs_before: Callable[[Node, Node], bool]) -> None:
        """Analyze a plan. `runs_before` tells whether a step always gets a row before another step does."""
        self._runs_before = runs_before
        self._children: dict[Node, list[Node]] = {node: [] for node in plan.nodes}
        """The readers of each step. One that reads it twice is listed twice."""
        for node in plan.nodes:
            for parent in _parents(node):
                self._children[parent].append(node)
        for move in plan.sends:
            self._children[move.parents[0]].append(move)
        self.copying: set[Node] = set()
        shared: set[Node] = set()
        for node in plan.nodes:
            inputs = [parent in shared or not self._is_last(node, parent) for parent in _parents(node)]
            if node.modifies and inputs[0]:
                self.copying.add(node)
            if node.shares or (any(inputs) and not node.modifies):
                shared.add(node)

    def _is_last(self, node: Node, parent: Node) -> bool:
        """Return whether all other readers of a step's output have finished with it when `node` gets it."""
        others = self._children[parent].copy()
        others.remove(node)
        return parent.kind == "split" or all(  # the branches of a split have different rows
            not other.takes_values
            or ((other.modifies or other.kind == "to") and self._runs_before(other, node))
            for other in others
        )


def _parents(node: Node) -> tuple[Node, ...]:
    """Return the steps whose output a step gets directly, instead of through a topic."""
    return () if isinstance(node, RepartitionNode) and not node.is_inline else node.parents
