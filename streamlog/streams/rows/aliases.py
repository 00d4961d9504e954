"""Method names from Kafka Streams, Faust, Quix Streams and pandas, and their equivalents in streamlog.

    clicks.map_values(...)   UnknownNameError: a Stream has no 'map_values'; did you mean `map(function)`?

`client.suggestions` does the same for producers, consumers and clusters.
"""

from collections.abc import Mapping
from typing import Final

from streamlog.client.suggestions import Listed, OtherName, supported_names

_WINDOW: Final = 'group_by(col.field).window(tumbling("1m"))'
_TIMER: Final = 'every("10s")'

ALIASES: Final[Mapping[str, Mapping[str, str]]] = {
    "Streams": {
        **dict.fromkeys(("topic", "dataframe", "ktable", "KTable", "builder"), "stream(topic) or table(topic)"),
        **dict.fromkeys(("Table", "add_table"), "table(topic), or stream.group_by(key).count(store)"),
        **dict.fromkeys(("GlobalTable", "globalTable"), "global_table(topic)"),
        **dict.fromkeys(("agent", "task"), "stream(topic).process(function)"),
        **dict.fromkeys(("timer", "crontab", "schedule", "punctuate"), _TIMER),
        **dict.fromkeys(("add_state_store", "state_store", "addStateStore"), "stream.process(function, store=name)"),
        **dict.fromkeys(("start", "main"), "run()` or `with app:"),
        "close": "stop()",
    },
    "Stream": {
        **dict.fromkeys(("map_values", "mapValues", "apply", "assign", "transform_values"), "map(function)"),
        **dict.fromkeys(("flat_map_values", "flatMap", "flatMapValues", "explode"), "flat_map(function)"),
        **dict.fromkeys(("select_key", "selectKey", "key_by", "set_index"), "rekey(col.field)"),
        **dict.fromkeys(("through",), "repartition()"),
        **dict.fromkeys(("branch",), 'split({"errors": col.status >= 500}, otherwise="fine")'),
        **dict.fromkeys(("filter_not", "filterNot"), "filter(~condition)"),
        **dict.fromkeys(("where", "query", "dropna"), "filter(condition)"),
        **dict.fromkeys(("foreach", "for_each", "update"), "peek(function)"),
        **dict.fromkeys(("print", "head", "show"), "peek(print)"),
        **dict.fromkeys(("transform", "process_values"), "process(function, store=name)"),
        **dict.fromkeys(("drop_duplicates", "deduplicate", "unique"), 'distinct(col.id, within="1h")'),
        **dict.fromkeys(("nlargest", "nsmallest", "top_k"), "top(10, by=col.field)"),
        **dict.fromkeys(("groupBy", "groupby"), "group_by(col.field)"),
        **dict.fromkeys(("groupByKey",), "group_by_key()"),
        **dict.fromkeys(("toTable",), "to_table()"),
        **dict.fromkeys(("leftJoin",), "left_join(table, function)"),
        **dict.fromkeys(("outerJoin",), 'outer_join(stream, function, within="15m")'),
        **dict.fromkeys(("union", "concat"), "merge(other)"),
        **dict.fromkeys(("to_topic", "sink", "echo", "send", "output"), "to(topic)"),
        **dict.fromkeys(("take", "batch", "map_batches"), "batches(function)"),
        **dict.fromkeys(("count", "value_counts"), "group_by(col.field).count()"),
        **dict.fromkeys(("aggregate", "reduce", "sum", "agg"), "group_by(col.field).aggregate(sum_(col.field))"),
        **dict.fromkeys(("window", "windowed_by", "windowedBy", "resample", "tumbling_window"), _WINDOW),
        **dict.fromkeys(("rolling", "hopping_window"), 'group_by(col.field).window(hopping("1m", advance="10s"))'),
        **dict.fromkeys(("suppress", "emit", "final"), f'{_WINDOW}.count().emit("final")'),
        **dict.fromkeys(("every", "timer"), f"app.{_TIMER}"),
    },
    "Grouped": {
        **dict.fromkeys(("windowed_by", "windowedBy", "resample"), 'window(tumbling("1m"))'),
        **dict.fromkeys(("tumbling", "hopping", "session", "sliding"), 'window(tumbling("1m"))'),
        **dict.fromkeys(("rolling",), 'window(hopping("1m", advance="10s"))'),
        **dict.fromkeys(("agg",), "aggregate(n=count(), ms=sum_(col.ms))"),
        **dict.fromkeys(("sum",), "aggregate(sum_(col.field))"),
        **dict.fromkeys(("mean", "average", "avg"), "aggregate(average(col.field))"),
        **dict.fromkeys(("min",), "aggregate(min_(col.field))"),
        **dict.fromkeys(("max",), "aggregate(max_(col.field))"),
        **dict.fromkeys(("size", "value_counts"), "count()"),
        **dict.fromkeys(("apply", "fold"), "aggregate(aggregate_with(initial, add))"),
        **dict.fromkeys(("to", "to_stream", "suppress", "emit"), "count().to(topic)"),
    },
    "Table": {
        **dict.fromkeys(("map_values", "mapValues", "transform_values"), "map(function)"),
        **dict.fromkeys(("filter_not", "filterNot", "where"), "filter(~condition)"),
        **dict.fromkeys(("toStream",), "to_stream()"),
        **dict.fromkeys(("suppress", "final"), 'emit("final")'),
        **dict.fromkeys(("groupBy", "groupby"), "group_by(col.field)"),
        **dict.fromkeys(("leftJoin",), "left_join(table, function)"),
        **dict.fromkeys(("outerJoin",), "outer_join(table, function)"),
        **dict.fromkeys(("merge",), "join(table, function)"),
        **dict.fromkeys(("rekey", "select_key", "process", "peek", "split"), "to_stream()"),
        **dict.fromkeys(("get", "items", "keys", "values"), "app.store(name)"),
        **dict.fromkeys(("window", "tumbling", "hopping"), f"stream.{_WINDOW}.count()"),
        **dict.fromkeys(("count", "aggregate", "reduce"), "group_by(col.field).count()"),
        **dict.fromkeys(("repartition", "through"), "app.stream(topic).repartition(partitions).to_table()"),
    },
    "State": {
        "set": "put(key, value)",
        "remove": "delete(key)",
        "all": "items()",
    },
    "StoreView": {
        **dict.fromkeys(("all", "range"), "items(start, end)"),
        **dict.fromkeys(("fetch", "window"), "windows(key, since, until)"),
        **dict.fromkeys(("put", "set", "delete"), "stream.process(function, store=name)"),
    },
}  # fmt: skip


class SuggestsNames(metaclass=Listed):
    """Base class that suggests the equivalent when a name from another library is used."""

    __slots__ = ()

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        for alias, equivalent in ALIASES.get(cls.__name__, {}).items():
            setattr(cls, alias, OtherName(alias, equivalent, f"did you mean `{equivalent}`?"))

    def __dir__(self) -> list[str]:
        return supported_names(super().__dir__(), type(self))
