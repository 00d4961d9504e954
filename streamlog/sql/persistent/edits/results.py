"""Find out how an edit of a query affects the rows that it has written, and rename their columns."""

from collections.abc import Iterable, Mapping

import msgspec
from msgspec.structs import replace

from streamlog.client.services.internals import internal_producer
from streamlog.client.services.record_sizes import any_size
from streamlog.sql import syntax
from streamlog.sql.parsing.sql_text import written
from streamlog.sql.parsing.tree_transforms import fingerprint, parts_of
from streamlog.sql.typedefs import Parameters
from streamlog.streams.for_sql.deployment import read_committed
lazy from streamlog.client.cluster.cluster import Cluster

type Records = dict[tuple[int, bytes | None], tuple[bytes | None, int]]
"""Values and timestamps by partition and key."""


def column_definitions(query: syntax.Query, names: Iterable[str]) -> dict[str, object]:
    """Return a comparable form of the expression of each result column."""
    return {name: fingerprint(item.expression) for name, item in zip(names, query.select, strict=False)}


def renamed_columns(old: Mapping[str, object], new: Mapping[str, object]) -> dict[str, str]:
    """Return the old name of each column that has only a new name, given the `column_definitions` of two queries."""
    dropped = {definition: name for name, definition in old.items() if name not in new}
    return {name: dropped[each] for name, each in new.items() if name not in old and each in dropped}


def row_clauses(query: syntax.Query) -> object:
    """Return a comparable form of a query without its select list, grace periods and retentions."""
    window = None if query.window is None else replace(query.window, grace_ms=None, retention_ms=None)
    joins = tuple(replace(join, grace_ms=None) for join in query.joins)
    return fingerprint(
        replace(query, select=(), window=window, joins=joins, grace_ms=None, retention_ms=None)
    )


def describe_edit(old: syntax.Query, new: syntax.Query, parameters: tuple[Parameters, Parameters]) -> str:
    """Describe the clauses in which two queries differ. Return an empty string if none is found."""
    before, after = (_clauses(*pair) for pair in zip((old, new), parameters, strict=True))
    edits = [
        f"{name} has changed from {before[name] or 'nothing':.200} to {text or 'nothing':.200}"
        for name, text in after.items()
        if text != before[name]
    ]
    if fingerprint(old.window) != fingerprint(new.window):
        edits.append("the window has changed")
    if fingerprint((old.source, old.joins)) != fingerprint((new.source, new.joins)):
        edits.append("a subquery or join in FROM has changed")
    return "; ".join(edits)


def _clauses(query: syntax.Query, parameters: Parameters) -> dict[str, str]:
    def text_of(node: syntax.Expression) -> str:
        has_subquery = any(isinstance(part, syntax.Query) for part in parts_of(node))
        return "an expression with a subquery" if has_subquery else written(node, parameters)

    clauses: dict[str, Iterable[syntax.Expression | None]] = {
        "WHERE": [query.where],
        "GROUP BY": query.group_by,
        "PARTITION BY": query.partition_by,
        "HAVING": [query.having],
        "SELECT": [item.expression for item in query.select],
    }
    return {name: ", ".join(map(text_of, filter(None, nodes))) for name, nodes in clauses.items()}


def latest_records(cluster: Cluster, topic: str) -> Records:
    """Return the last record of each key in each partition."""
    rows: Records = {}
    for part in read_committed(cluster, topic, {}, ("key", "value", "timestamp")):
        keys = ((part.partition, key) for key in part.keys or ())
        rows.update(zip(keys, zip(part.values or (), part.timestamps or (), strict=True), strict=True))
    return rows


def repeat_unchanged(cluster: Cluster, topic: str, earlier: Records) -> None:
    """Write the rows of a table again that are still those of an earlier result of `latest_records`."""
    with internal_producer(cluster, **any_size(cluster)) as producer:
        for (partition, key), (value, timestamp) in latest_records(cluster, topic).items():
            if value is not None and earlier.get((partition, key)) == (value, timestamp):
                producer.send(topic, value, key=key, partition=partition, timestamp=timestamp)
        producer.flush()


def rename_fields(cluster: Cluster, topic: str, old_names: Mapping[str, str]) -> None:
    """Write the rows of a JSON table again with new field names. This is idempotent."""
    with internal_producer(cluster, **any_size(cluster)) as producer:
        for (partition, key), (value, timestamp) in latest_records(cluster, topic).items():
            try:
                fields = msgspec.json.decode(value or b"{}", type=dict[str, msgspec.Raw])
            except msgspec.DecodeError:  # The query has not written this record.
                continue
            if renamed := {new: fields[old] for new, old in old_names.items() if old in fields}:
                kept = {name: field for name, field in fields.items() if name not in old_names.values()}
                value = msgspec.json.encode(kept | renamed)
                producer.send(topic, value, key=key, partition=partition, timestamp=timestamp)
        producer.flush()
