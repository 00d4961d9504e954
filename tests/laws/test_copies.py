"""Law 5: a copy equals its source, keys included, after every run. A source that cannot be read deletes nothing.

Where the sink or SQL differs from the source, a named warning gives a remedy, and the test follows it. The cases
that need PostgreSQL are in `tests/integration/connectors`.
"""

import json
import os
import shutil
from dataclasses import make_dataclass
from datetime import date
from decimal import Decimal
from itertools import islice
from pathlib import Path

import pytest

from streamlog import Streams, col, connectors, sum_
from streamlog.connectors.files import file_source
from streamlog.errors import ConnectorError
from tests.connectors.http_server import serving
from tests.laws.cells import cells
from tests.laws.copies import (
    ABOUT_TYPES,
    COLUMNS,
    FILE_FORMATS,
    FIRST_ROWS,
    FRIDAY,
    MONDAY,
    SECOND_RUNS,
    SINKS,
    SOURCES,
    TUESDAY,
    URL,
    Pipeline,
    Row,
    as_text,
    exported,
    named,
    save,
    sink_for,
)


def is_followed(source, second_run, **_):
    """Return whether the source is meant to see the change. Polling asks for no deletes."""
    return not (source.startswith("poll") and second_run.startswith("delete"))


@cells(source=SOURCES, sink=SINKS, second_run=SECOND_RUNS, where=is_followed)
def test_copy_equals_its_source_or_a_remedy_makes_it_so(cluster, warned, source, sink, second_run):
    pipeline = Pipeline(cluster, source, sink)
    (rows, is_recreated) = second_run
    save(FIRST_ROWS)
    pipeline.run()
    assert pipeline.queried() == exported(sink, "first") == as_text(FIRST_ROWS)
    assert not named(warned)
    save(rows)
    if is_recreated:
        cluster.topic("first").delete()
        with pytest.raises(ConnectorError, match=r"created again.*drop the table or delete the output"):
            pipeline.run()
        warned.take()
        pipeline.drop_target()
    try:
        pipeline.run()
    except ConnectorError as error:
        assert "input-skipped" in named(warned)
        pipeline.follow(str(error))
        pipeline.run()
    assert pipeline.queried() == exported(sink, pipeline.topic) == as_text(rows)
    assert named(warned).keys() <= ABOUT_TYPES


def test_time_that_is_named_as_the_key_keeps_each_version_without_a_warning(cluster):
    options = {"url": URL, "select": "t", "column": "at", "key": "at", "settle_ms": 0}
    for rows in (FIRST_ROWS, SECOND_RUNS["update"][0]):
        save(rows)
        Pipeline(cluster, (connectors.query, options)).run()
    assert len(list(cluster.topic("first").read())) == 3


@cells(
    sink={"search": connectors.search, "webhook": connectors.webhook},
    second_run={"shorter": FIRST_ROWS[1:], "empty": []},
    intent={name: name for name in ("unknown", "append", "deleted_connector")},
)
def test_sink_stops_if_a_server_has_the_rows_of_a_recreated_topic(cluster, warned, sink, second_run, intent):
    def fill(rows):
        topic = cluster.create_topic("first", partitions=2)
        for id, n, _ in rows:
            topic.write(json.dumps({"id": id, "n": n}).encode(), key=b"%d" % id)

    def copy():
        with connectors.Worker(cluster) as worker:
            worker.sink("out", sink(f"{server.url}/rows", append=intent == "append"), "first")
            worker.run(stop_at_end=True)
        sent = [json.loads(line) for body in server.bodies for line in body.splitlines()]
        return as_text((row["id"], row["n"]) for row in sent if "id" in row)

    with serving(lambda request: (200, {}, b'{"errors":false}')) as server:
        fill(FIRST_ROWS)
        assert copy() == copy() == as_text(FIRST_ROWS) and not named(warned)
        if intent == "deleted_connector":
            cluster.connectors.delete("out")
        cluster.topic("first").delete()
        fill(second_run)
        if intent != "unknown":
            assert copy() == as_text(FIRST_ROWS + second_run)
            return
        server.requests.clear()
        with pytest.raises(ConnectorError, match=r"streamlog connect reset out.*append=True"):
            copy()
        assert not server.bodies
        warned.take()
        cluster.connectors.reset("out")
        assert copy() == as_text(second_run)


LONG = "9" * 3_000_000
UNUSABLE = {
    "empty": ("csv", {}, ""),
    "message": ("csv", {}, "Internal Server Error"),
    "message_with_comma": ("csv", {}, "Sorry, try again\n"),
    "two_lines": ("csv", {}, "Bad Gateway\nTry again later\n"),
    "status": ("csv", {}, "502\n"),
    "named_columns": ("csv", {"columns": COLUMNS}, "Internal Server Error\n"),
    "html": ("csv", {}, "<!DOCTYPE html>\n<html><body>Sign in</body></html>\n"),
    "long_line": ("csv", {}, f"id,n,at\n1,10,{MONDAY}\n2,{LONG},{TUESDAY}\n"),
    "json_message": ("json", {}, '{"error": "rate limited"}'),
    "json_null": ("json", {}, "null"),
    "json_null_items": ("json", {"items": "data"}, '{"data": null, "errors": ["timeout"]}'),
    "json_truncated": ("json", {}, '[\n{"id": 1, "n": 10},\n'),
    "json_long_line": ("json", {}, f'{{"id": 1, "n": 10}}\n{{"id": 2, "n": "{LONG}"}}\n'),
    "json_large": ("json", {}, "[\n" + '{"id": 1},\n' * 200_000 + '{"id": 3}]'),
}


@cells(download=UNUSABLE, key={"keyed": "id", "numbered": None})
def test_unusable_file_deletes_nothing(cluster, warned, monkeypatch, download, key):
    for limit in ("LINE_BYTES_MAX", "DOCUMENT_BYTES_MAX"):
        monkeypatch.setattr(file_source, limit, 1 << 20)
    format, options, content = download
    pipeline = Pipeline(
        cluster, (connectors.files, {"paths": f"in.{format}", "format": format, "key": key, "replace": True})
    )
    save(FIRST_ROWS)
    pipeline.run()
    Path(f"in.{format}").write_text(content)
    pipeline.options |= options
    pipeline.failure(warned)
    assert pipeline.queried() == as_text(FIRST_ROWS)


@cells(
    program={
        "daily_keyed": ({"key": "id", "append": True}, [(3, 30, FRIDAY)], [(1, 10), (2, 20), (3, 30)]),
        "daily_appended": ({"append": True}, [(3, 30, FRIDAY)], [(1, 10), (2, 20), (3, 30)]),
        "imported_again": ({"key": "id", "append": True}, SECOND_RUNS["update"][0], [(1, 11), (2, 20)]),
        "corrections": ({"key": "id", "append": True}, [(2, 21, FRIDAY)], [(1, 10), (2, 21)]),
    },
    format={name: name for name in ("csv", "json", "parquet")},
)
def test_correct_imports_get_no_warning(cluster, program, format):
    options, second_file, expected = program
    pipeline = Pipeline(
        cluster, (connectors.files, {"paths": f"in.{format}", "format": format, **options}), "sqlite"
    )
    for rows in (FIRST_ROWS, second_file):
        save(rows)
        pipeline.run()
    assert exported("sqlite", "first") == as_text(expected)


@cells(
    format=FILE_FORMATS,
    key={"int": int, "str": str, "binary": "int64", "decimal": Decimal},
    name={"same_name": "in", "new_name": "next"},
    intent={name: name for name in ("unknown", "replace", "append", "table")},
)
def test_corrected_file_in_a_declared_topic_replaces_rows_or_is_an_event(
    cluster, warned, format, key, name, intent
):
    def copy(topic, name, rows):
        save(rows)
        pipeline.topic = topic
        pipeline.options["paths"] = shutil.copy(f"in.{format}", f"{name}-export.{format}")
        pipeline.run()

    options = {"format": format, "key": "id", "append": intent == "append", "replace": intent == "replace"}
    pipeline = Pipeline(cluster, (connectors.files, options), "sqlite")
    rows = SECOND_RUNS["update"][0]
    cluster.declare_topic("first", key=key, value=Row, table=intent == "table", partitions=2, retention_ms=-1)
    copy("first", "in", FIRST_ROWS)
    assert not named(warned)
    if intent == "replace" or (intent, name) == ("unknown", "in"):
        with pytest.raises(
            ConnectorError, match="table=True" if intent == "replace" else "has replaced a file"
        ):
            copy("first", name, rows)
        warned.take()
        cluster.declare_topic("second", key=key, value=Row, table=True, partitions=2, retention_ms=-1)
        copy("second", name, rows)
    else:
        copy("first", name, rows)
    expected = as_text(rows if intent == "table" or pipeline.topic == "second" else FIRST_ROWS + rows)
    assert pipeline.queried() == exported("sqlite", pipeline.topic) == expected


@cells(key={"int": int, "json": "json"})
def test_database_table_in_a_topic_of_events_can_be_declared_as_a_table(cluster, key):
    cluster.declare_topic("first", key=key, value=Row, partitions=2, retention_ms=-1)
    pipeline = Pipeline(cluster, SOURCES["table"], "sqlite")
    save(FIRST_ROWS)
    pipeline.run()
    save(rows := SECOND_RUNS["update"][0])
    pipeline.run()
    cluster.sql("CREATE TABLE current (id BIGINT PRIMARY KEY, n BIGINT) WITH (kafka_topic='first')")
    assert as_text(cluster.sql("SELECT id, n FROM current")) == as_text(rows)


@cells(
    file={name: (f"in.{name}", name) for name in FILE_FORMATS} | {"log": ("in.log", "csv")},
    history={name: name for name in ("complete", "interrupted", "grown")},
    where=lambda file, history, **_: history != "grown" or file == "csv",
)
def test_deleted_file_is_reported_only_if_it_may_have_had_more_rows(
    cluster, warned, monkeypatch, file, history
):
    monkeypatch.setattr(file_source, "BATCH_FILES_MAX", 1)
    path, format = file
    pipeline = Pipeline(cluster, (connectors.files, {"paths": f"{path}*", "format": format}))
    save(FIRST_ROWS)
    shutil.copy("in.csv", "in.log")
    if history == "interrupted":
        source = connectors.files(**pipeline.options)
        _, position = next(source(None))
        os.remove(path)
        assert list(islice(connectors.files(**pipeline.options)(position), 1))
    else:
        pipeline.run()
        if history == "grown":
            with open(path, "a") as log:
                log.write(f"3,30,{FRIDAY}\n")
            os.utime(path, (1, 1))
            pipeline.run()
        os.remove(path)
        pipeline.run()
    assert ("log-lines-lost" in named(warned)) == (history != "complete" or path == "in.log")


def with_defaults(*names):
    return make_dataclass("Row", [("id", int), *((name, int, 0) for name in names)])


@cells(source=SOURCES)
def test_column_that_nearly_names_a_field_fills_it(cluster, warned, source):
    topic = cluster.declare_topic("first", value=with_defaults("n_"), partitions=2, retention_ms=-1)
    save(FIRST_ROWS)
    Pipeline(cluster, source).run()
    assert not named(warned)
    assert sorted(record.value.n_ for record in topic.read()) == [10, 20]


@cells(
    format=FILE_FORMATS,
    replace={"added": False, "replaced": True},
    program={
        "extra_column": (["n"], {}),
        "omitted_field": (["n", "rank"], {"exclude": "at"}),
        "renamed_column": (["amount"], {}),
    },
)
def test_unused_column_raises_only_if_a_field_lacks_one(cluster, format, replace, program):
    fields, options = program
    pipeline = Pipeline(
        cluster,
        (connectors.files, {"paths": f"in.{format}", "format": format, "replace": replace, **options}),
    )
    topic = cluster.declare_topic("first", value=with_defaults(*fields), partitions=2, retention_ms=-1)
    save(FIRST_ROWS)
    if fields == ["amount"] and format != "json":  # JSON objects often have some fields and lack others
        with pytest.raises(ConnectorError, match=r"no column for the field 'amount'.*columns=.*exclude="):
            pipeline.run()
        assert not list(topic.read())
        pipeline.options |= (
            {"columns": ["id", "amount", "at"]} if format == "csv" else {"exclude": ["n", "at"]}
        )
        pipeline.run()
        assert sorted(record.value.amount for record in topic.read()) == (
            [10, 20] if format == "csv" else [0, 0]
        )
    else:
        pipeline.run()
        assert len(list(topic.read())) == 2


@cells(text={"phone": "+49 30 123", "handle": "@bob"}, remedy={"export": False, "confirm": True})
def test_apostrophe_of_an_export_is_reported_by_the_import(cluster, warned, text, remedy):
    def round_trip(name, escape_formulas, types=None):
        with connectors.Worker(cluster) as worker:
            worker.sink(f"out-{name}", sink_for("csv", name, escape_formulas=escape_formulas), "people")
            worker.run(stop_at_end=True)
        pipeline = Pipeline(
            cluster, (connectors.files, {"paths": f"{name}.csv", "format": "csv", "types": types})
        )
        pipeline.topic = name
        pipeline.run()
        return pipeline.queried()

    cluster.declare_topic("people", value="json", partitions=2).write({"id": 1, "n": text})
    assert round_trip("first", True) == [("1", f"'{text}")]
    [message] = warned.take()
    assert "--no-escape-formulas" in message and "--types n=string" in message
    Path("first.csv").unlink()
    if remedy:
        assert round_trip("second", True, {"n": "string"}) == [("1", f"'{text}")]
    else:
        assert round_trip("second", False) == [("1", text)]


def import_cells(cluster, path, values, *, topic="first", sink=None, paths=None, **options):
    """Save the column `n` of a CSV file, and import it. The IDs begin with the name of the file."""
    rows = (f"{Path(path).stem}{number};{value}\n" for number, value in enumerate(values))
    Path(path).write_text("id;n\n" + "".join(rows))
    pipeline = Pipeline(
        cluster, (connectors.files, {"paths": paths or path, "format": "csv", **options}), sink
    )
    pipeline.topic = topic
    pipeline.run()
    return pipeline


@cells(
    first={"dmy": ("27/01/2026", date(2026, 2, 3)), "mdy": ("01/27/2026", date(2026, 3, 2))},
    run={name: name for name in ("same", "next", "after_deletion")},
    options={"plain": {}, "keyed": {"key": "id"}, "replaced": {"key": "id", "replace": True}},
    sample=18,
)
def test_ambiguous_dates_have_the_order_of_earlier_files(cluster, first, run, options):
    if run == "same":
        Path("a.csv").write_text(f"id;n\na0;{first[0]}\n")
        os.utime("a.csv", (1, 1))
    else:
        import_cells(cluster, "a.csv", [first[0]], paths="*.csv", **options)
    if run == "after_deletion":
        os.remove("a.csv")
    assert ("b0", str(first[1])) in import_cells(
        cluster, "b.csv", ["03/02/2026"], paths="*.csv", **options
    ).queried()


@cells(
    history={
        "both_orders": (["27/01/2026", "01/27/2026"], None),
        "no_order": (["2026-01-27"], None),
        "key": (["27/01/2026"], "n"),
    }
)
def test_ambiguous_dates_are_reported_if_earlier_files_do_not_decide(cluster, warned, history):
    earlier, key = history
    for name, day in zip("ab", earlier, strict=False):
        import_cells(cluster, f"{name}.csv", [day], paths="*.csv", key=key)
    assert not named(warned)
    with pytest.raises(ConnectorError, match="ambiguous dates"):
        import_cells(cluster, "c.csv", ["03/02/2026"], paths="*.csv", key=key)
    warned.take()


def test_replacing_file_with_an_unfit_row_names_the_row(cluster, warned):
    cluster.declare_topic(
        "first", key=str, value=make_dataclass("Row", [("n", int)]), table=True, partitions=2, retention_ms=-1
    )
    with pytest.raises(ConnectorError, match="the key 'in1', so no rows were replaced"):
        import_cells(cluster, "in.csv", [1, "many", 3], key="id", replace=True)
    warned.take()


def test_deleting_rows_by_a_column_needs_the_key_in_the_import(cluster, warned):
    def copy(topic, rows, **options):
        save(rows)
        with connectors.Worker(cluster) as worker:
            worker.source(
                f"to-{topic}", connectors.files("in.csv", format="csv", replace=True, **options), to=topic
            )
            worker.run(stop_at_end=True)
            sink = connectors.sql(f"sqlite:///{topic}.sqlite", key="id")
            worker.sink(f"from-{topic}", sink, topic, errors_tolerance="all")
            worker.run(stop_at_end=True)
        return exported("sqlite", topic)

    assert copy("first", FIRST_ROWS) == copy("first", FIRST_ROWS[1:])
    assert "with `--key` into a new topic and table" in "".join(warned.take())
    copy("second", FIRST_ROWS, key="id")
    assert copy("second", FIRST_ROWS[1:], key="id") == as_text(FIRST_ROWS[1:])


def declared_totals(cluster):
    cluster.declare_topic("totals", key=str, value="json", partitions=2).write({"n": 7}, key="mill")


def typed_totals(cluster):
    total = make_dataclass("Total", [("n", int)])
    cluster.declare_topic("totals", key=str, value=total, partitions=2)
    stream_totals(cluster)


def typed_events(cluster):
    total = make_dataclass("Total", [("n", int)])
    cluster.declare_topic("totals", key=str, value=total, partitions=2).write(total(7), key="mill")


def rides(cluster):
    topic = cluster.declare_topic("rides", value="json", partitions=2)
    topic.write({"station": "mill", "n": 7})
    return topic


def stream_totals(cluster):
    app = Streams(cluster, "usage")
    app.stream(rides(cluster)).group_by(col.station).aggregate("totals", n=sum_(col.n)).to("totals")
    app.run(stop_at_end=True)


def sql_totals(cluster):
    rides(cluster)
    cluster.sql(
        "CREATE TABLE totals AS SELECT SUM(n) AS n FROM rides GROUP BY station"
    )  # only its key has that


def export(cluster, kind, name, **options):
    with connectors.Worker(cluster) as worker:
        worker.sink(name, sink_for(kind, name, **options), "totals")
        worker.run(stop_at_end=True)
    return exported(kind, name, ("key", "n"))


@cells(
    write={
        "declared": declared_totals,
        "stream": stream_totals,
        "typed": typed_totals,
        "events": typed_events,
        "sql": sql_totals,
    },
    sink={"csv": "csv", "jsonl": "jsonl"},
)
def test_file_has_the_keys_unless_an_option_omits_them(cluster, write, sink):
    write(cluster)
    assert export(cluster, sink, "plain") == [("mill", "7")]
    assert export(cluster, sink, "keyed", include_keys=True) == [("mill", "7")]
    assert export(cluster, sink, "keyless", include_keys=False) == [("None", "7")]


def test_key_that_the_value_repeats_gets_no_field(cluster):
    cluster.declare_topic("totals", key=int, value="json", partitions=2).write({"id": 3, "n": 7}, key=3)
    assert export(cluster, "jsonl", "plain") == [("None", "7")]


@cells(sink={"sqlite": "sqlite", "parquet": "parquet"})
def test_binary_keys_are_usable_once_their_format_is_declared(cluster, sink):
    cluster.create_topic("totals", partitions=2, cleanup_policy="compact")
    with cluster.producer(key_serializer="int64", value_serializer="json") as producer:
        producer.send("totals", {"n": 7}, key=300)
    assert export(cluster, sink, "undeclared") == [(str((300).to_bytes(8, "big")), "7")]
    cluster.declare_topic("totals", key="int64", value="json", table=True)
    assert export(cluster, sink, "declared") == [("300", "7")]
