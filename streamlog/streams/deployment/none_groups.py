"""Continue the groups of tables from 0.4.0, which left out the rows whose computed key is None.

Such a store must not retract a row that it has never added. It therefore keeps leaving those rows out while its name
is in `Manifest.without_none`, from which a rebuild removes it. The first start rebuilds it if its table has had such
rows, and only removes the name if it has not.
"""

from streamlog.streams.deployment.survey import read_committed
from streamlog.streams.rows.batch import has_none
from streamlog.streams.rows.expressions import ColumnFunction
from streamlog.streams.rows.topology import OLDS, Node, RepartitionNode, changelog_topic
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.builder import ProgramBuilder


def table_groupings(program: ProgramBuilder) -> dict[str, Node]:
    """Return the step that computes the keys of each store of an application that groups a table."""
    found = {}
    for name, (_, node) in program.topology.stores.items() if program.hooks.kind == "application" else ():
        step = node.parents[0] if node.parents else node
        step = step.parents[0] if isinstance(step, RepartitionNode) else step
        if step.kind == "group_by" and OLDS in step.asks and isinstance(step.functions[0], ColumnFunction):
            found[name] = step
    return found


def has_had_none(program: ProgramBuilder, cluster: Cluster, grouping: Node) -> bool | None:
    """Return whether a step's table has had a row whose key is None, or None if only the user can decide to rebuild."""
    key, table = grouping.functions[0], grouping.parents[0]
    assert isinstance(key, ColumnFunction)
    while table.kind == "filter":
        table = table.parents[0]
    if not key.is_pure or table.store is None or table.store.table_topic is None:
        return None
    changelog = changelog_topic(program.name, table.store.name)
    if changelog not in cluster.topics:
        return None
    for part in read_committed(cluster, changelog, {}, ("value",)):
        try:
            rows = table.store.format.decode([value for value in part.values or () if value is not None])
            keys = key.of([row for row in rows if row is not None])
        except Exception:  # the error policy or a filter has kept such a row out of its group
            return None
        if has_none(keys):
            # A rebuild would fail at a record without a key, which 0.4.0 has dropped.
            parts = read_committed(cluster, table.store.table_topic, {}, ("key",))
            return None if any(None in (some.keys or ()) for some in parts) else True
    return False
