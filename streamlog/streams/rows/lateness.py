"""Decide how long the windows of each aggregation are kept, and how long they accept records.

    the program has                   accepted until                   a later record
    grace= or late=                   the grace period has passed      is dropped, or goes to that topic
    a final result                    it has been emitted              goes to the topic NAME-late
    neither                           the window is evicted            goes to the topic NAME-late

`running/final_grace.py` decides how long a final result waits without a grace period.

Tumbling and hopping windows without `keep=` are lasting, unless only their final results are used: they are evicted
when their input has been deleted (see `running/deleted_input.py`), instead of by stream time.

This depends on the steps after an aggregation, so it is decided when the topology is planned.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import force_setattr

from streamlog.streams.rows.windows import FinalWindows, TimeWindows, Windows
lazy from streamlog.streams.rows.topology import Node

ENDLESS_MS: Final = 1 << 60
"""A grace period that never ends. Adding a timestamp to it does not overflow 64 bits."""


def choose_limits(nodes: Sequence[Node], children: Mapping[Node, list[Node]]) -> None:
    """Set `StoreSpec.is_lasting`, `StoreSpec.accepting` and `Node.can_wait` for each windowed aggregation."""
    finals: dict[Node, set[Windows | None]] = {}
    """The windows whose final results follow each step."""
    is_limited: dict[Node, bool] = {}
    """Whether a step after it would discard its updates of old windows."""
    for node in reversed(nodes):
        later = children[node]
        finals[node] = {windows for child in later for windows in finals[child]}
        is_limited[node] = any(is_limited[child] or _follows_for_a_while(child, node) for child in later)
        spec = node.store
        if node.kind != "aggregate" or spec is None or spec.windows is None:
            continue
        windows, kinds = spec.windows, {child.kind for child in later}
        if "final" in kinds:
            finals[node].add(windows)
        can_last = isinstance(windows, TimeWindows) and not isinstance(windows, FinalWindows)
        force_setattr(spec, "is_lasting", can_last and not windows.has_keep and kinds != {"final"})
        is_open = not node.has_grace and windows not in finals[node]
        is_endless = is_open and spec.is_lasting and not is_limited[node]
        grace_ms = ENDLESS_MS if is_endless else windows.longest_grace_ms if is_open else windows.grace_ms
        force_setattr(spec, "accepting", windows.with_grace(grace_ms))
        force_setattr(spec, "is_unlimited", spec.is_lasting and not (finals[node] or is_limited[node]))
        node.can_wait = not (is_endless or (is_open and windows.has_keep))


def _follows_for_a_while(step: Node, parent: Node) -> bool:
    """Return whether a step keeps the rows of a table only until a stream time."""
    is_lasting = step.store is not None and step.store.is_lasting
    return step.is_table and step.drops_late and not is_lasting and parent in step.time_parents
