"""The paths through streamlog. Each sends a sample's records along, and returns the rows that arrive."""

import csv
import io
import sys
from collections.abc import Callable
from contextvars import ContextVar
from datetime import date, datetime, time
from decimal import Decimal
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock
from uuid import UUID

import pyarrow.parquet
import pytest

from streamlog import Streams, connectors
from streamlog.cli import main
from tests.connectors.databases.helpers import engine_for
from tests.values.oracles import Oracles, Sample, from_json

JSON = frozenset({UUID, Decimal, bytes, date, time, datetime, "non-finite"})
"""The types that JSON may hold as strings."""
CELLS = JSON | {bool, int, float, dict, list}
SQL = frozenset({UUID, "naive"})
"""SQL has no type for UUIDs, and its timestamps are in UTC without a time zone."""
KEY_TEXT = CELLS | {"quoted"}
"""A key that is stored as text is its JSON, in which a single string may have quotes."""
NESTED = frozenset({UUID, bytes, dict, list})
SQL_FORMATS = {"avro": "AVRO", "protobuf": "PROTOBUF", "json_schema": "JSON_SR", "json": "JSON"}
MESSAGES: ContextVar[list[str]] = ContextVar("messages")
"""The errors and warnings of the current cell."""


class Bench(NamedTuple):
    """The cluster that holds the samples, and the servers around it."""

    cluster: Any
    folder: Path
    oracles: Oracles
    shared: Oracles
    """The oracles of a second cluster, to which commands can write."""
    console: Any
    server: Any
    database: str = ""


class Row(NamedTuple):
    """A record as it has arrived. A path that does not carry keys or values leaves them out."""

    id: int
    key: Any = ...
    fields: Any = ...


class Route(NamedTuple):
    """A path, and the forms in which the manual says that it delivers values."""

    follow: Callable[[Bench, Sample], list[Row]]
    values: frozenset[Any]
    """The Python types, and names in `TYPES`, that may arrive as text. "naive" permits a timestamp without a
    time zone, "bit" a boolean as 0 or 1, "empty" a null as an empty string, and "sparse" a map as a
    struct whose other fields are null."""
    keys: frozenset[Any]
    is_by_key: bool
    """Whether there is one row for each key."""
    resolves: bool
    """Whether old records get the defaults of new fields."""


PATHS: dict[str, Route] = {}


def path(values=frozenset(), keys=None, is_by_key=False, resolves=False):
    def add(follow):
        PATHS[follow.__name__] = Route(follow, values, values if keys is None else keys, is_by_key, resolves)
        return follow

    return add


def rows_of(pairs) -> list[Row]:
    return [Row(int(fields["id"]), key, fields) for key, fields in pairs]


def serde_of(sample: Sample) -> str:
    return "json" if sample.format == "json" else "schema"


def stored(cluster: Any, topic: str) -> list[Any]:
    return [record for partition in cluster.topic(topic) for record in partition.read()]


def copy_schemas(bench: Bench, sample: Sample, cluster: Any, topic: str) -> None:
    """Create a topic whose subjects have only the latest versions of a sample's."""
    cluster.create_topic(topic, partitions=2)
    for side in ("key", "value") if sample.format != "json" else ():
        latest = bench.cluster.schemas.get(f"{sample.topic}-{side}")
        cluster.schemas.register(f"{topic}-{side}", latest.schema, latest.type, latest.references)


# -- Python --------------------------------------------------------------------------------------------------


@path()
def consumer(bench, sample):
    serde = serde_of(sample)
    with bench.cluster.consumer(key_deserializer=serde, value_deserializer=serde, stop_at_end=True) as reader:
        reader.assign([(sample.topic, 0), (sample.topic, 1)])
        return rows_of((record.key, record.value) for record in reader)


@path()
def streams_output(bench, sample):
    serde, output = serde_of(sample), f"mapped_{sample.topic}"
    copy_schemas(bench, sample, bench.cluster, output)
    app = Streams(bench.cluster, output)
    app.stream(sample.topic, key=serde, value=serde).map(dict).to(output, key=serde, value=serde)
    app.run(stop_at_end=True)
    return read_back(bench.oracles, output)


def read_back(oracles, topic):
    return rows_of(
        (oracles.read(each.key), oracles.read(each.value)) for each in stored(oracles.cluster, topic)
    )


@path(is_by_key=True)
def streams_state(bench, sample):
    serde = serde_of(sample)
    app = Streams(bench.cluster, f"state_{sample.topic}")
    pairs = app.stream(sample.topic, key=serde, value=serde).map(
        lambda key, value: [key, value], with_key=True
    )
    groups = pairs.group_by(lambda pair: [pair[0] if sample.has_bare_keys else pair[0]["k"]])
    groups.reduce(lambda _, pair: pair, "last")
    app.run(stop_at_end=True)
    return rows_of(app.store("last").values())


# -- SQL, Arrow and pandas -----------------------------------------------------------------------------------


def query(bench, statement):
    result = bench.cluster.sql(statement)
    MESSAGES.get().extend(map(str, result.warnings))
    return result


def selection(sample):
    return f"SELECT key, id, v, note FROM {sample.topic}"


def keyed(rows):
    return rows_of((row["key"], row) for row in rows)


def dicts(result):
    return [dict(zip(result.columns, row, strict=True)) for row in result]


@path(SQL, resolves=True)
def pull_query(bench, sample):
    return keyed(dicts(query(bench, selection(sample))))


@path(SQL, is_by_key=True)
def pull_groups(bench, sample):
    return [Row(id, key) for key, id in query(bench, f"SELECT key, MAX(id) FROM {sample.topic} GROUP BY key")]


def persistent(bench, kind, name, definition):
    query(bench, f"CREATE {kind} {name} {definition}")
    try:
        return dicts(query(bench, f"SELECT * FROM {name}"))
    finally:
        bench.cluster.sql(f"TERMINATE {name}")


@path(SQL, resolves=True)
def persistent_stream(bench, sample):
    name, format = f"copied_{sample.topic}", SQL_FORMATS[sample.format]
    persistent(
        bench, "STREAM", name, f"WITH (value_format='{format}') AS SELECT v, id, note FROM {sample.topic}"
    )
    return rows_of((..., bench.oracles.read(record.value)) for record in stored(bench.cluster, name))


@path(SQL | JSON, is_by_key=True)
def persistent_keys(bench, sample):
    definition = f"AS SELECT key AS k, MAX(id) AS id FROM {sample.topic} GROUP BY key"
    return [
        Row(row["id"], row["k"]) for row in persistent(bench, "TABLE", f"keys_{sample.topic}", definition)
    ]


@path(SQL, is_by_key=True)
def persistent_groups(bench, sample):
    definition = f"AS SELECT v, id * 0 AS zero, MAX(id) AS id FROM {sample.topic} GROUP BY v, id * 0"
    rows = persistent(bench, "TABLE", f"groups_{sample.topic}", definition)
    return [Row(row["id"], ..., {"v": row["v"]}) for row in rows]


def arrow_rows(table):
    def plain(value, type):
        return dict(value) if pyarrow.types.is_map(type) else value

    types = dict(zip(table.schema.names, table.schema.types, strict=True))
    return [{name: plain(value, types[name]) for name, value in row.items()} for row in table.to_pylist()]


@path(frozenset({UUID, "union"}), KEY_TEXT, is_by_key=True, resolves=True)
def arrow(bench, sample):
    return keyed(arrow_rows(bench.cluster.topic(sample.topic).to_arrow(key="str", latest=True)))


@path(SQL, SQL | {"sparse"}, resolves=True)
def sql_arrow(bench, sample):
    return keyed(arrow_rows(pyarrow.table(query(bench, selection(sample)))))


@path(SQL, resolves=True)
def pandas(bench, sample):
    module = pytest.importorskip("pandas")

    def plain(value):
        return (
            value.to_pydatetime()
            if isinstance(value, module.Timestamp)
            else None
            if value is module.NaT
            else value
        )

    rows = query(bench, selection(sample)).df().to_dict("records")
    rows = [{name: plain(value) for name, value in row.items()} for row in rows]
    return keyed(row | {"note": None} if row["note"] != row["note"] else row for row in rows)


# -- the command line and the console ------------------------------------------------------------------------


class CommandError(Exception):
    """A command has failed."""


def command(bench, *words, stdin=b"", folder="data"):
    output, errors = io.TextIOWrapper(io.BytesIO(), "utf-8"), io.TextIOWrapper(io.BytesIO(), "utf-8")
    with mock.patch.multiple(sys, stdin=io.TextIOWrapper(io.BytesIO(stdin)), stdout=output, stderr=errors):
        code = main([*words, "--quiet", "--dir", str(bench.folder / folder)])
    errors.seek(0)
    if code:
        raise CommandError(errors.read())
    MESSAGES.get().extend(errors.read().splitlines())
    output.flush()
    return output.buffer.getvalue()


@path(JSON, CELLS)
def consume(bench, sample):
    lines = command(bench, "consume", sample.topic, "--format", "key-value").splitlines()
    return rows_of((from_json(key), from_json(value)) for key, value in (line.split(b"\t") for line in lines))


@path()
def produce(bench, sample):
    output = f"produced_{sample.topic}"
    copy_schemas(bench, sample, bench.shared.cluster, output)
    lines = command(bench, "consume", sample.topic, "--format", "key-value")
    options = () if sample.format == "json" else ("--schema", "--key-schema")
    command(bench, "produce", output, "--format", "key-value", *options, stdin=lines, folder="shared")
    return read_back(bench.shared, output)


@path(JSON | SQL | {"uint64"}, resolves=True)
def sql_command(bench, sample):
    return keyed(from_json(command(bench, "sql", selection(sample), "--json")))


@path(JSON, CELLS)
def console(bench, sample):
    lines = bench.console.http.get(f"/topics/{sample.topic}/export").data.splitlines()
    return rows_of((row["key"], row["value"]) for row in map(from_json, lines))


# -- sinks ---------------------------------------------------------------------------------------------------


def export(bench, sample, name, sink):
    """Run a sink. The reasons of its dead letters count as warnings."""
    name = f"{name}_{sample.topic}"
    with connectors.Worker(bench.cluster) as worker:
        worker.sink(name, sink, sample.topic, errors_deadletterqueue_topic_name=name)
        worker.run(stop_at_end=True)
    for letter in stored(bench.cluster, name) if name in bench.cluster.topics else ():
        MESSAGES.get().append(dict(letter.headers)["__connect.errors.exception.message"].decode())


def written(bench, sample, extension):
    file = bench.folder / f"{sample.topic}.{extension}"
    export(bench, sample, extension, connectors.file(file))
    return file.read_bytes()


@path(JSON)
def json_lines_file(bench, sample):
    return rows_of((..., from_json(line)) for line in written(bench, sample, "jsonl").splitlines())


@path(CELLS | {"empty"})
def csv_file(bench, sample):
    (bench.folder / f"{sample.topic}.csv").write_text("id,v,note\n")
    text = written(bench, sample, "csv").decode().replace("\0", "<NUL>")  # Python 3.10 cannot read NUL
    rows = csv.DictReader(io.StringIO(text, newline=""))
    return rows_of((..., row | {"v": row["v"].replace("<NUL>", "\0").removeprefix("'")}) for row in rows)


@path()
def text_file(bench, sample):
    content, records = written(bench, sample, "txt"), stored(bench.cluster, sample.topic)
    assert len(content) == sum(len(record.value) + 1 for record in records)
    return [Row(record.timestamp % 1000) for record in records if record.value + b"\n" in content]


@path(NESTED | {"union", "wide_decimal"}, KEY_TEXT)
def parquet(bench, sample):
    folder = bench.folder / sample.topic
    export(bench, sample, "parquet", connectors.parquet(folder))
    tables = [pyarrow.parquet.ParquetFile(file).read() for file in folder.glob("*.parquet")]
    assert len({table.schema.field("v").type for table in tables if "v" in table.schema.names}) <= 1
    rows = keyed(row for table in tables for row in table.to_pylist())
    first, again = (row.key for row in rows if row.id in (0, sample.values.index(sample.values[0], 1)))
    assert first == again, "one key has two spellings"
    return rows


def database(bench, sample, url):
    export(bench, sample, url[:5], connectors.sql(url, key_ignore=False, auto_evolve=True))
    return table_rows(url, sample)


def table_rows(url, sample):
    engine = engine_for(url)
    try:
        with engine.connect() as connection:
            if url.startswith("postgresql"):  # by default, the driver turns JSON's numbers into floats
                import_module("psycopg.types.json").set_json_loads(
                    from_json, connection.connection.dbapi_connection
                )
            rows = [
                dict(row) for row in connection.exec_driver_sql(f'SELECT * FROM "{sample.topic}"').mappings()
            ]
    finally:
        engine.dispose()
    if sample.type == "nul_character" and url.startswith("postgresql"):  # it cannot store one
        rows = [
            {
                name: cell.replace("\\x00", "\0") if isinstance(cell, str) else cell
                for name, cell in row.items()
            }
            for row in rows
        ]
    return rows_of((row["key"] if sample.has_bare_keys else {"k": row["k"]}, row) for row in rows)


@path(
    JSON | NESTED | {"naive", "union", "bit", "uint64", "huge_integer"},
    KEY_TEXT | {"naive", "bit"},
    is_by_key=True,
)
def sqlite(bench, sample):
    return database(bench, sample, f"sqlite:///{bench.folder / sample.topic}.db")


@path(NESTED | {"union"}, KEY_TEXT, is_by_key=True)
def postgresql(bench, sample):
    return database(bench, sample, bench.database)


@path(NESTED | {"naive", "non-finite", "union", "bit"}, KEY_TEXT | {"naive", "bit"}, is_by_key=True)
def mariadb(bench, sample):
    return database(bench, sample, bench.database)


def requests(bench, sample, sink, **options):
    target = f"/{sink.__name__}/{sample.topic}/"
    export(bench, sample, sink.__name__, sink(f"{bench.server.url}{target}{sample.topic}", **options))
    return [request.body for request in list(bench.server.requests) if request.target.startswith(target)]


@path(JSON, KEY_TEXT, is_by_key=True)
def search(bench, sample):
    bodies = requests(bench, sample, connectors.search, key_ignore=False)
    lines, documents = map(from_json, b"".join(bodies).splitlines()), {}
    for line in lines:
        ((verb, target),) = line.items()
        documents[target["_id"]] = None if verb == "delete" else next(lines)
    return rows_of((id, document) for id, document in documents.items() if document)


@path(JSON)
def webhook(bench, sample):
    bodies = requests(bench, sample, connectors.webhook, batch=100)
    return rows_of((..., value) for body in bodies for value in from_json(body))


SINKS = list(PATHS)[list(PATHS).index("json_lines_file") :]
