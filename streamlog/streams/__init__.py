"""Stream processing: transform, aggregate, window and join topics, exactly once.

    Streams --defines--> topology of nodes --is split into--> tasks --process--> one transaction per batch

`app.py`, `stream.py`, `table.py` and `grouped.py` are the public API. `rows/` has the data types and the
topology, `steps/` the operators, `tasks/` the per-partition state, `running/` the engine, and `deployment/`
the checks and upgrades before a start. SQL imports only `for_sql/`. The package uses only the client API, so the same
application runs on an embedded cluster and on Apache Kafka.
"""

from streamlog.streams.rows.expressions import Expression, col
from streamlog.streams.rows.windows import hopping, tumbling
from streamlog.streams.steps.aggregates import (
    Aggregate,
    aggregate_with,
    average,
    collect,
    count,
    count_distinct,
    first,
    last,
    max_,
    max_by,
    min_,
    min_by,
    reduce,
    sum_,
)
from streamlog.streams.steps.sessions import session, sliding
lazy from streamlog.streams.app import Streams
lazy from streamlog.streams.stream import Stream
lazy from streamlog.streams.table import Table

__all__ = [
    "Aggregate",
    "Expression",
    "Stream",
    "Streams",
    "Table",
    "aggregate_with",
    "average",
    "col",
    "collect",
    "count",
    "count_distinct",
    "first",
    "hopping",
    "last",
    "max_",
    "max_by",
    "min_",
    "min_by",
    "reduce",
    "session",
    "sliding",
    "sum_",
    "tumbling",
]
