"""Laws 5 and 7 for the ways in which daily exports arrive: twice, late, rewritten or with another header."""

import json
import os
import shutil
from itertools import count, permutations
from pathlib import Path

import pytest

from streamlog import connectors
from streamlog.client.services.internals import is_remote
from streamlog.errors import ConnectorError
from tests.connectors.importing import copy
from tests.laws.cells import cells
from tests.laws.copies import FILE_FORMATS, Pipeline, Row, as_text, exported, named
from tests.support.extras import HAS_ARROW

if HAS_ARROW:
    import pyarrow.parquet

SELECTED_ON_KAFKA = []
ROWS = [(1, 10), (2, 20)]
MANY_ROWS = [(number, 1) for number in range(1, 1201)]
MODIFICATION_TIMES = count(1_700_000_000, 60)


def axis(*names):
    return {name: name for name in names}


def deliver(path, rows, columns=("id", "n")):
    """Write a file as a download does, with a new inode and a later modification time."""
    objects = [dict(zip(columns, row, strict=True)) for row in rows]
    download = Path("download")
    if path.endswith(".parquet"):
        pyarrow.parquet.write_table(pyarrow.Table.from_pylist(objects), download)
    elif path.endswith(".csv"):
        download.write_text("".join(",".join(map(str, row)) + "\n" for row in [columns, *rows]))
    else:
        download.write_text("".join(json.dumps(row) + "\n" for row in objects))
    modified = next(MODIFICATION_TIMES)
    os.utime(download, (modified, modified))
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    download.replace(path)


def folder_import(cluster, format, sink=None, **options):
    return Pipeline(cluster, (connectors.files, {"paths": "in", "format": format, **options}), sink)


@cells(
    format=FILE_FORMATS | {"jsonl": "jsonl"},
    rows={"small": ROWS, "large": MANY_ROWS},
    name={"dated": "sales-2026-01-01", "undated": "sales"},
    options={"plain": {}, "keyed": {"key": "id"}, "append": {"append": True}},
    between=axis("kept", "archived", "archived_and_run", "deleted_and_run"),
    where=lambda format, name, options, between, **_: (
        (name == "dated" or (options != "append" and format != "jsonl"))
        and (format, between) != ("jsonl", "deleted_and_run")
    ),
)
def test_second_download_adds_nothing(cluster, format, rows, name, options, between):
    pipeline = folder_import(cluster, format.removesuffix("l"), **options)
    path = f"in/{name}.{format}"
    os.mkdir("done")
    for _ in range(3):
        deliver(path, rows)
        pipeline.run()
        if between.startswith("archived"):
            os.replace(path, f"done/{name}.{format}")
        elif between.startswith("deleted"):
            os.remove(path)
        if between.endswith("run"):
            pipeline.run()
    assert pipeline.queried() == as_text(rows)


@cells(
    paths={
        "days": ["2026-01-01", "2026-01-02"],
        "shards": ["north/2026-01-01", "south/2026-01-01"],
        "one_name": ["today", "today"],
    }
)
def test_equal_files_with_new_rows_are_all_appended(cluster, paths):
    pipeline = folder_import(cluster, "csv", append=True)
    for path in paths:
        deliver(f"in/{path}.csv", ROWS)
        pipeline.run()
    assert pipeline.queried() == as_text(ROWS * 2)


def test_new_column_that_an_option_names_gets_no_warning(cluster):
    for name in ("n", "m"):
        deliver(f"{name}/1.csv", ROWS, ("id", name))
        copy(cluster, connectors.files(name, format="csv", types={name: "integer"}), name=name)


def test_download_that_undoes_a_correction_is_imported(cluster):
    pipeline = folder_import(cluster, "csv", "sqlite", key="id", append=True)
    for version, price in enumerate([10, 11, 10]):
        deliver("in/2026-01-01.csv", [(1, price)])
        os.link("in/2026-01-01.csv", f".{version}")  # prevents the reuse of its inode
        pipeline.run()
    assert exported("sqlite", "first") == as_text([(1, 10)])


@cells(
    format=FILE_FORMATS,
    name={"day": "p-2026-01-0{}", "month": "2026_0{}", "hour": "p20260101T0{}00", "folder": "2026/01/0{}/p"},
    order={"".join(map(str, days)): days for days in permutations([1, 2, 3])},
    runs=axis("one_run", "daily_runs"),
)
def test_latest_day_wins(cluster, format, name, order, runs):
    pipeline = folder_import(cluster, format, "sqlite", key="id", append=True)
    for day in order:
        deliver(f"in/{name.format(day)}.{format}", [(1, day)])
        if runs == "daily_runs":
            pipeline.run()
    pipeline.run()
    assert pipeline.queried() == exported("sqlite", "first") == as_text([(1, 3)])


def table_import(cluster, format, **options):
    cluster.declare_topic("first", key=int, value=Row, table=True, partitions=2)
    return folder_import(cluster, format, key="id", **options)


@cells(
    format=FILE_FORMATS | {"json": "json"},
    name={"dated": "s-2026-01-0{}", "year_last": "s-0{}.01.2026", "undated": "s{}"},
    numbers={"second": ("", " (1)"), "third": ("(1)", "(2)"), "unnumbered": (" (1)", "")},
    runs=axis("one_run", "daily_runs", "archived"),
)
def test_numbered_download_reverts_no_row_of_a_table(cluster, format, name, numbers, runs):
    pipeline = table_import(cluster, format)
    first, second = numbers
    for day, number, rows in (5, first, ROWS), (6, "", [(1, 11)]), (5, second, ROWS):
        path = f"in/{name.format(day)}{number}.{format}"
        deliver(path, rows)
        if runs != "one_run":
            pipeline.run()
        if runs == "archived":
            os.rename(path, os.path.basename(path))
    for _ in range(2):
        pipeline.run()
        assert pipeline.queried() == as_text([(1, 11), (2, 20)])


@cells(format=FILE_FORMATS, table=axis("declared", "append"), n={"equal": 20, "corrected": 21})
def test_numbered_download_of_an_older_day_is_a_late_file(cluster, format, table, n):
    if table == "declared":
        pipeline = table_import(cluster, format)
    else:
        pipeline = folder_import(cluster, format, key="id", append=True)
    for day, rows in ("05", ROWS), ("06", [(1, 11)]), ("05 (1)", [(1, 10), (2, n)]):
        deliver(f"in/s-2026-01-{day}.{format}", rows)
        pipeline.run()
    assert pipeline.queried() == as_text([(1, 11), (2, n)])


@cells(
    names={
        "days": ["s-2026-01-05", "s-2026-01-06", "s-2026-01-07"],
        "numbered_day": ["s-2026-01-05", "s-2026-01-06", "s-2026-01-07 (1)"],
        "downloads": ["s", "s (1)", "s (2)"],
    }
)
def test_snapshot_that_returns_to_earlier_content_is_applied(cluster, names):
    pipeline = table_import(cluster, "csv")
    for name, n in zip(names, (10, 11, 10), strict=True):
        deliver(f"in/{name}.csv", [(1, n), (2, 20)])
        pipeline.run()
        assert pipeline.queried() == as_text([(1, n), (2, 20)])


def test_numbered_download_does_not_hide_that_the_first_one_loses_a_row(cluster, warned):
    pipeline = table_import(cluster, "csv")
    for name in "s", "s (1)":
        deliver(f"in/{name}.csv", ROWS)
        pipeline.run()
    deliver("in/s.csv", ROWS[1:])
    pipeline.follow(pipeline.failure(warned))
    os.remove("in/s (1).csv")
    pipeline.run()
    assert pipeline.queried() == as_text(ROWS[1:])


@cells(names={"numbers": ["p.2", "p.1", "p"], "dates": ["p-2026-01-01", "p-2026-01-02", "p"]})
def test_rotated_files_keep_their_order(cluster, names):
    for number, name in enumerate(names):
        deliver(f"in/{name}.csv", [(1, number)])
    folder_import(cluster, "csv", key="id", append=True).run()
    assert [json.loads(record.value)["n"] for record in cluster.topic("first").read()] == ["0", "1", "2"]


@cells(late_id={"other_row": 2, "event": 1})
def test_late_file_that_replaces_nothing_gets_no_warning(cluster, late_id):
    if late_id == 1:
        cluster.declare_topic("first", key=int, value=Row, partitions=2, retention_ms=-1)
    pipeline = folder_import(cluster, "csv", key="id", append=True)
    rows = [(1, 2), (late_id, 1)]
    for id, day in rows:
        deliver(f"in/2026-01-0{day}.csv", [(id, day)])
        pipeline.run()
    assert pipeline.queried() == as_text(rows)


@cells(
    format=FILE_FORMATS,
    name={"day": "s-2026-01-0{}", "year_last": "s-0{}.01.2026", "folder": "2026-01-0{}/s"},
    original=axis("overwritten", "archived", "deleted"),
)
def test_corrected_day_without_a_key_is_reported(cluster, warned, format, name, original):
    first, second = (f"in/{name.format(day)}.{format}" for day in (1, 2))
    pipeline = folder_import(cluster, format)
    deliver(first, ROWS)
    pipeline.run()
    if original == "archived":
        os.mkdir("done")
        shutil.move(first, "done")
    elif original == "deleted":
        os.remove(first)
    deliver(second, [(3, 30)])
    pipeline.run()
    assert not named(warned)
    deliver(first, [(1, 10), (2, 21)])
    message = pipeline.failure(warned)
    assert "the current files into a new topic with --replace" in message
    assert "only new rows, add --append" in message
    assert pipeline.failure(warned) == message
    assert pipeline.queried() == as_text([*ROWS, (3, 30)])
    pipeline.topic = "second"
    pipeline.options["replace"] = True
    pipeline.run()
    assert pipeline.queried() == as_text([(1, 10), (2, 21), (3, 30)])


@cells(
    topic=axis("declared", "declared_without_key", "stream", "repeated_keys", "transformed"),
    content=axis("corrected", "new"),
)
def test_advice_for_an_overwritten_file_of_events_gives_the_right_total(cluster, warned, topic, content):
    def run(to, **options):
        if topic.startswith("declared"):
            cluster.declare_topic(to, key=int if key else None, value=Row, partitions=2)
        source = connectors.files("in", format="csv", key=key, **options)
        copy(cluster, source, to=to, transform=(lambda record: record) if topic == "transformed" else None)
        return sum(row.n for row in cluster.sql(f"SELECT n FROM {to}"))

    key = None if topic == "declared_without_key" else "id"
    second_id = 1 if topic == "repeated_keys" else 2
    deliver("in/s-2026-01-05.csv", [(1, 10), (second_id, 7)])
    assert run("t") == 17
    if topic == "stream":
        cluster.sql("CREATE STREAM t (id INT, n INT)")
    deliver("in/s-2026-01-05.csv", [(1, 20), (second_id, 7)] if content == "corrected" else [(3, 5)])
    with pytest.raises(
        ConnectorError, match=r"current files into a new topic\. If it has only new rows, add --append"
    ):
        run("t")
    warned.take()
    if content == "corrected":
        assert run("corrected") == 27
    else:
        assert run("t", append=True) == 22


@cells(
    case={
        "undated": ("today.csv", "done/today.csv", {}),
        "rotated": ("2026-01-01.csv", "in/2026-01-01.csv.1", {}),
        "append": ("2026-01-01.csv", "done/2026-01-01.csv", {"append": True}),
    }
)
def test_new_rows_under_an_archived_name_get_no_warning(cluster, case):
    name, archived, options = case
    pipeline = folder_import(cluster, "csv", **options)
    deliver(f"in/{name}", ROWS)
    pipeline.run()
    os.renames(f"in/{name}", archived)
    deliver(f"in/{name}", [(3, 30)])
    pipeline.run()
    assert pipeline.queried() == as_text([*ROWS, (3, 30)])


@cells(
    format=axis("csv", "jsonl"),
    rows={"small": ROWS, "large": MANY_ROWS},
    runs=axis("one_run", "daily_runs", "archived", "file_by_file"),
)
def test_cumulative_file_is_reported(cluster, warned, format, rows, runs):
    def run(path, to="t", **options):
        source = connectors.files(path, format=format.removesuffix("l"), **options)
        copy(cluster, source, to=to, name=os.path.basename(path))

    first, second = (f"in/s-2026-01-0{day}.{format}" for day in (1, 2))
    deliver(first, rows)
    if runs != "one_run":
        run(first if runs == "file_by_file" else "in")
    deliver(second, [*rows, (0, 5)])
    if runs == "archived":
        os.mkdir("done")
        shutil.move(first, "done")
    with pytest.raises(ConnectorError, match=r"begins with all rows of .*into a new topic with --replace"):
        run(second if runs == "file_by_file" else "in")
    warned.take()
    run(second, to="latest", replace=True)
    assert as_text(cluster.sql("SELECT id, n FROM latest")) == as_text([*rows, (0, 5)])


@cells(name={"next_day": "s-2026-01-06", "second_download": "s-2026-01-05 (1)"})
def test_advice_for_a_cumulative_file_of_events_gives_the_right_rows(cluster, warned, name):
    for topic in "first", "second":
        cluster.declare_topic(topic, key=int, value=Row, partitions=2)
    pipeline = folder_import(cluster, "csv", key="id")
    deliver("in/s-2026-01-05.csv", ROWS)
    deliver(f"in/{name}.csv", [*ROWS, (3, 30)])
    assert "files, without that earlier one, into a new topic. If" in pipeline.failure(warned)
    os.remove("in/s-2026-01-05.csv")
    pipeline.topic = "second"
    pipeline.run()
    assert pipeline.queried() == as_text([*ROWS, (3, 30)])


@cells(
    case={
        "header": ("id,n\n", "s", {}),
        "title": ("Sales\nNorth\nIn euros\n\nid,n\n", "s", {"skip_rows": 4}),
        "one_row": ("id,n\n1,1\n", "s", {}),
        "other_series": ("id,n\n1,1\n2,2\n", "t", {}),
        "append": ("id,n\n1,1\n2,2\n", "s", {"append": True}),
    }
)
def test_other_files_with_equal_first_lines_get_no_warning(cluster, case):
    start, series, options = case
    os.mkdir("in")
    for name, content in (("s-2026-01-01", start), (f"{series}-2026-01-02", start + "3,3\n4,4\n")):
        Path(f"in/{name}.csv").write_text(content)
        os.utime(f"in/{name}.csv", (0, next(MODIFICATION_TIMES)))
        folder_import(cluster, "csv", **options).run()


@cells(format=FILE_FORMATS)
def test_keyed_file_that_returns_to_earlier_content_is_imported(cluster, format):
    pipeline = folder_import(cluster, format, "sqlite", key="id", append=True)
    for price in (5, 4, 5, 5):
        rows = [(0, price), *MANY_ROWS[:99]]
        deliver(f"in/p.{format}", rows)
        pipeline.run()
        assert exported("sqlite", "first") == as_text(rows)
    assert len(list(cluster.topic("first").read())) == 300


@cells(newline={"lf": b"\n", "crlf": b"\r\n"}, then=axis("archived", "filled"))
def test_fresh_export_without_rows_is_no_warning(cluster, warned, newline, then):
    pipeline = folder_import(cluster, "csv")
    deliver("in/monday.csv", ROWS)
    empty = Path("in/tuesday.csv")
    empty.write_bytes(b"id,n" + newline)
    pipeline.run()
    if then == "archived":
        empty.rename("tuesday.csv")
    else:
        with empty.open("ab") as file:
            file.write(b"3,30" + newline)
    pipeline.run()
    assert len(list(cluster.topic("first").read())) == len(ROWS) + (then == "filled")
    assert not named(warned)


@cells(
    file={"jsonl": ("a.jsonl", None), "csv_lines": ("a.csv", None), "csv": ("a.csv", "csv")},
    topic=axis("new", "created", "chosen"),
)
def test_imported_rows_expire_only_with_a_retention(cluster, file, topic):
    name, format = file
    deliver(f"in/{name}", ROWS)
    if topic != "new":
        cluster.create_topic("t", partitions=2, config={"retention.ms": 10**9} if topic == "chosen" else {})
    copy(cluster, connectors.files("in", format=format))
    assert int(cluster.topic("t").config["retention.ms"]) == (10**9 if topic == "chosen" else -1)


@cells(format={"lines": None, "json": "json"})
def test_retention_of_the_directory_does_not_depend_on_a_word_in_the_path(cluster, format):
    if is_remote(cluster):
        pytest.skip("Kafka has no directory")
    cluster.alter_config({"log.retention.ms": 10**9})
    deliver("logs/audit_log.jsonl", ROWS)
    copy(cluster, connectors.files("logs", format=format))
    assert cluster.topic("t").config["retention.ms"] == "-1"


@cells(path={"extension": "app.log", "folder": "logs/app.jsonl", "name": "audit_log.jsonl"})
def test_logs_are_kept_too(cluster, path):
    deliver(path, ROWS)
    copy(cluster, connectors.files(path))
    assert cluster.topic("t").config["retention.ms"] == "-1"


@cells(
    format=axis("csv", "parquet"),
    rows={"small": ROWS, "large": MANY_ROWS},
    runs=axis("one_run", "daily_runs", "replace", "declared_json"),
)
def test_renamed_column_is_reported(cluster, warned, format, rows, runs):
    pipeline = folder_import(cluster, format, replace=runs == "replace")
    if runs == "declared_json":
        cluster.declare_topic("first", value="json", partitions=2)
    deliver(f"in/1.{format}", rows)
    if runs in ("daily_runs", "declared_json"):
        pipeline.run()
    deliver(f"in/2.{format}", [(0, 100)], ("id", "n eur"))
    assert "--types 'n eur=string'" in pipeline.failure(warned)
    pipeline.options["types"] = {"n eur": "integer"}
    pipeline.run()
    assert all("1.csv" in message for message in warned.take())  # the option is new to that file
    [total] = cluster.sql('SELECT SUM(COALESCE(n, "n eur")) AS n FROM first')
    assert total["n"] == 100 + sum(n for _, n in rows)


@cells(
    change={
        "added": ("2", ("id", "n", "m"), {}),
        "dropped": ("2", ("id",), {}),
        "reordered": ("2", ("n", "id"), {}),
        "other_table": ("people", ("id", "age"), {}),
        "named": ("2", ("id", "m"), {"columns": ["id", "n"]}),
        "replaced": ("1", ("id", "m"), {"replace": True}),
    }
)
def test_other_changes_of_columns_get_no_warning(cluster, change):
    name, columns, options = change
    deliver("in/1.csv", ROWS)
    folder_import(cluster, "csv", **options).run()
    deliver(f"in/{name}.csv", [[7] * len(columns)], columns)
    folder_import(cluster, "csv", **options).run()


@cells(history=axis("rewritten", "emptied_first", "spark", "added", "pruned", "inbox", "append"))
def test_rewritten_parquet_partition_is_reported(cluster, warned, history):
    folder = "in" if history in ("inbox", "spark") else "in/day=2026-01-01"
    first, second, third = (f"{folder}/{digits * 16}-0.parquet" for digits in ("a1", "2b", "c3"))
    pipeline = folder_import(cluster, "parquet", append=history == "append")
    deliver(first, ROWS[:1])
    deliver(second, ROWS[1:])
    if history == "spark":
        Path("in/_SUCCESS").touch()
    pipeline.run()
    for path in {"added": [], "pruned": [first]}.get(history, [first, second]):
        os.remove(path)
    if history == "emptied_first":
        pipeline.run()
    deliver(third, [(1, 11)])
    if history in ("rewritten", "emptied_first", "spark"):
        assert "into a new topic with --replace" in pipeline.failure(warned)
        pipeline.topic = "second"
        pipeline.options["replace"] = True
        pipeline.run()
        assert pipeline.queried() == as_text([(1, 11)])
    else:
        pipeline.run()
        assert pipeline.queried() == as_text([*ROWS, (1, 11)])


@cells(
    file={"csv": ("csv", "one of lines 3 to 4"), "json": ("json", "line 3")},
    options={"plain": {}, "transformed": {"transform": lambda record: type(record)(value=record.value)}},
)
def test_rejected_row_is_named_by_file_and_line(cluster, warned, file, options):
    format, line = file
    cluster.declare_topic("t", value=Row, partitions=2)
    deliver(f"a.{format}", [*ROWS, (3, "oops"), *MANY_ROWS])
    with pytest.raises(ConnectorError, match=f"a.{format}, {line} was rejected"):
        copy(cluster, connectors.files(f"a.{format}", format=format), **options)
    warned.take()


def test_parquet_by_day_suggests_the_column_of_that_name(cluster, warned):
    def export(name, **options):
        with connectors.Worker(cluster) as worker:
            worker.sink(name, connectors.parquet(name, **options), "t")
            worker.run(stop_at_end=True)

    deliver("a.csv", [(1, "2026-01-01")], ("id", "day"))
    copy(cluster, connectors.files("a.csv", format="csv"))
    with pytest.raises(ConnectorError, match="partition_by='day'"):
        export("first", by_day=True)
    warned.take()
    export("second", partition_by="day")
    assert os.listdir("second/day=2026-01-01")
