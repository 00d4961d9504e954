"""A file or Parquet sink of a table holds its current rows, or stops before it would differ from them."""

import csv
import gzip
import json
import shutil
from itertools import count
from pathlib import Path
from random import Random

import pytest

from streamlog import Record, connectors
from streamlog.connectors.files import file_sink, output_file, stores
from streamlog.connectors.running import sink_connector
from streamlog.errors import ConnectorError
from streamlog.runtime import platform
from tests.connectors.databases.helpers import send, send_records
from tests.support import waiting

KINDS = pytest.mark.parametrize("kind", ["csv", "parquet"])
ALL_KINDS = pytest.mark.parametrize("kind", ["csv", "jsonl", "jsonl.gz", "parquet", "bucket"])


@pytest.fixture(autouse=True)
def table(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(file_sink, "store_at", lambda url: stores.Folder("out.bucket"))
    return cluster.create_topic("t", partitions=2, cleanup_policy="compact", min_cleanable_dirty_ratio=0)


def write(cluster, **rows):
    send(cluster, "t", *((key.encode(), None if n is None else {"n": n}) for key, n in rows.items()))


def sink_of(kind, name="out", **options):
    if kind == "parquet":
        pytest.importorskip("pyarrow")
        return connectors.parquet(f"{name}.parquet", file_records_max=3, **options)
    return connectors.file("s3://bucket/t.csv" if kind == "bucket" else f"{name}.{kind}", **options)


def read(kind, name="out"):
    path = Path(f"{name}.{kind}")
    if kind == "parquet":
        parquet = pytest.importorskip("pyarrow.parquet")
        return [
            row for file in sorted(path.glob("*.parquet")) for row in parquet.read_table(file).to_pylist()
        ]
    if kind in ("csv", "bucket"):
        files = sorted(path.glob("*.csv")) if path.is_dir() else [path]
        return [row for file in files for row in csv.DictReader(file.read_text().splitlines())]
    content = gzip.decompress(path.read_bytes()) if kind.endswith(".gz") else path.read_bytes()
    return list(map(json.loads, content.splitlines()))


def rows(kind, name="out"):
    return sorted((row["key"], int(row["n"])) for row in read(kind, name))


def export(cluster, kind, name="out", topics="t", append=False, **options):
    with connectors.Worker(cluster) as worker:
        worker.sink(name, sink_of(kind, name, append=append), topics, **options)
        worker.run(stop_at_end=True)


@ALL_KINDS
def test_output_equals_the_table_after_each_run(cluster, kind):
    random, expected = Random(kind), {}
    for number in range(5):
        for _ in range(random.randrange(1, 12)):
            key = f"k{random.randrange(9)}"
            expected[key] = random.choice([None, number, number + 10])
            write(cluster, **{key: expected[key]})
        export(cluster, kind, max_poll_records=4)
        assert rows(kind) == sorted((key, n) for key, n in expected.items() if n is not None)
    write(cluster, **dict.fromkeys(expected))
    export(cluster, kind)
    assert rows(kind) == []


@KINDS
def test_row_that_a_predicate_now_drops_is_removed(cluster, kind):
    for changes in ({"a": 1, "b": 2}, {"a": 0}):
        write(cluster, **changes)
        export(cluster, kind, predicate=lambda record: b"0" not in record.value)
    assert rows(kind) == [("b", 2)]


@KINDS
def test_truncation_removes_the_earlier_rows(cluster, kind):
    def change(operation, key=None, value=None):
        send_records(cluster, "captured", Record(key=key, value=value, headers=(("__op", operation),)))
        export(cluster, kind, topics="captured")

    change(b"c", value=b'{"n":1}')
    change(b"t")
    change(b"c", value=b'{"n":2}')
    assert [int(row["n"]) for row in read(kind)] == [2]


@KINDS
@pytest.mark.parametrize("value", [None, 5])
def test_change_is_found_after_compaction_has_removed_the_old_row(cluster, table, kind, value):
    send(cluster, "t", (b"a", {"n": 1}), (b"b", {"n": 2}), partition=1)
    export(cluster, kind)
    table.alter_config(delete_retention_ms=0)
    send(cluster, "t", (b"a", value and {"n": value}), partition=1)
    send(cluster, "t", (b"c", {"n": 3}), partition=1)

    def is_compacted():
        cluster.clean()
        return len(list(table[1].read())) == 2 + bool(value)

    waiting.until(is_compacted)
    export(cluster, kind)
    assert rows(kind) == [*[("a", 5)] * bool(value), ("b", 2), ("c", 3)]


@KINDS
def test_replacement_adds_columns_and_drops_none(cluster, kind):
    send(cluster, "t", (b"a", {"n": 1, "old": 1}))
    export(cluster, kind)
    send(cluster, "t", (b"a", {"n": 2, "new": 1}))
    export(cluster, kind)
    [row] = read(kind)
    assert (str(row["n"]), str(row["new"])) == ("2", "1") and not row["old"]


@KINDS
def test_new_row_of_a_table_adds_its_columns(cluster, kind):
    write(cluster, a=1)
    export(cluster, kind)
    send(cluster, "t", (b"b", {"n": 2, "new": "x"}))
    export(cluster, kind)
    assert sorted((row["key"], row["new"] or None) for row in read(kind)) == [("a", None), ("b", "x")]


@KINDS
def test_spellings_of_a_key_are_one_row(cluster, kind):
    for key, n in ((b'{"a":1,"b":2}', 1), (b'{"b": 2, "a": 1}', 2)):
        send(cluster, "t", (key, {"n": n}), partition=1)
        export(cluster, kind)
    assert [n for _, n in rows(kind)] == [2]


def edit(kind):
    if kind == "csv":
        Path("out.csv").write_bytes(Path("out.csv").read_bytes().replace(b"a,1", b"a,7"))
        return
    parquet = pytest.importorskip("pyarrow.parquet")
    for file in Path("out.parquet").glob("*.parquet"):
        parquet.write_table(parquet.read_table(file), file, compression="gzip")


def move(kind):
    if kind == "csv":
        Path("out.csv.position").unlink()
        return
    for index, file in enumerate(list(Path("out.parquet").glob("*.parquet"))):
        file.rename(file.with_name(f"merged-{index}.parquet"))


@KINDS
@pytest.mark.parametrize("obstacle", ["edit", "move", "history", "retention"])
def test_output_that_may_be_the_only_copy_is_not_replaced(cluster, table, kind, obstacle):
    # The edit is far from the end of the file, which each append checks.
    write(cluster, a=1, **{f"k{n}": n for n in range(90 if kind == "csv" else 2)})
    export(cluster, kind, append=obstacle == "history")
    if obstacle == "retention":
        table.alter_config(cleanup_policy="compact,delete")
        for partition in table:
            partition.delete_records(partition.high_watermark)
    {"edit": edit, "move": move}.get(obstacle, str)(kind)
    before = read(kind)
    write(cluster, a=2)
    with pytest.raises(ConnectorError, match=r"cannot be replaced.*new name.*--append"):
        export(cluster, kind, errors_tolerance="all")
    assert read(kind)[: len(before)] == before and ("a", 2) not in rows(kind)
    export(cluster, kind, "new")
    assert [row for row in rows(kind, "new") if row[0] == "a"] == [("a", 2)]
    export(cluster, kind, append=True)
    assert len([row for row in rows(kind) if row == ("a", 2)]) == 1 and len(rows(kind)) > len(before)


@KINDS
def test_inserts_are_appended_to_an_edited_output(cluster, kind):
    write(cluster, a=1)
    export(cluster, kind)
    edit(kind)
    write(cluster, b=2)
    export(cluster, kind)
    assert len(rows(kind)) == 2


@KINDS
def test_only_files_of_one_topic_are_replaced(cluster, kind):
    send(cluster, "events", (b"x", {"n": 8}), (b"x", {"n": 9}))
    write(cluster, a=1)
    export(cluster, kind, topics=["t", "events"])
    write(cluster, a=2)
    if kind == "csv":
        with pytest.raises(ConnectorError, match="another topic"):
            export(cluster, kind, topics=["t", "events"])
    else:
        export(cluster, kind, topics=["t", "events"])
    assert rows(kind) == [("a", 1 if kind == "csv" else 2), ("x", 8), ("x", 9)]


@ALL_KINDS
def test_history_marks_each_change(cluster, kind):
    for n in (1, 2, None, 3):
        write(cluster, a=n)
        export(cluster, kind, append=True)
    found = [(row["key"], row["_op"], str(row.get("n") or "")) for row in read(kind)]
    assert found == [("a", "insert", "1"), ("a", "update", "2"), ("a", "delete", ""), ("a", "insert", "3")]


class Killed(BaseException):
    pass


@KINDS
def test_next_run_completes_an_interrupted_replacement(cluster, kind, monkeypatch):
    def interrupting(function):
        def call(*arguments):
            function(*arguments)
            if next(calls) == step:
                raise Killed

        return call

    write(cluster, a=1, b=2, c=3, d=4)
    export(cluster, kind)
    Path("saved").mkdir()
    for path in list(Path().glob("out.*")):
        (shutil.copytree if path.is_dir() else shutil.copy)(path, Path("saved", path))
    write(cluster, a=5, b=None, d=None)
    for step in count():
        calls = count()
        with monkeypatch.context() as patch, pytest.raises((ConnectorError, Killed)):
            patch.setattr(platform, "replace", interrupting(platform.replace))
            patch.setattr(output_file, "_write_durably", interrupting(output_file._write_durably))
            patch.setattr(stores.Folder, "delete", interrupting(stores.Folder.delete))
            export(cluster, kind)
            raise Killed
        keys = [key for key, _ in rows(kind)]
        assert len(keys) == len(set(keys)) and "c" in keys
        export(cluster, kind)
        assert rows(kind) == [("a", 5), ("c", 3)]
        if next(calls) <= step:
            break
        shutil.rmtree("out.parquet", ignore_errors=True)
        Path("out.csv.position.next").unlink(missing_ok=True)
        shutil.copytree("saved", ".", dirs_exist_ok=True)
    assert step > 2


@KINDS
@pytest.mark.parametrize("interval_ms", [0, 10**9], ids=["interval", "stop"])
def test_running_sink_replaces_its_files(cluster, kind, interval_ms, monkeypatch):
    monkeypatch.setattr(sink_connector, "REPLACE_MS", interval_ms)
    write(cluster, a=1)
    export(cluster, kind)
    with connectors.Worker(cluster) as worker:
        worker.sink("out", sink_of(kind, **{"file_ms_max": 1} if kind == "parquet" else {}), "t")
        write(cluster, a=2)
        waiting.until(lambda: worker.copied == 1)
        if not interval_ms:
            waiting.until(lambda: not any(cluster.consumer_group("connect-out", ["t"]).lag().values()))
            assert rows(kind) == [("a", 2)]
    assert rows(kind) == [("a", 2)]


def test_row_that_parquet_rejects_in_a_replacement_is_one_dead_letter(cluster):
    write(cluster, a=1, b=2)
    export(cluster, "parquet")
    send(cluster, "t", (b"a", {"n": 3, "_offset": 1}))
    with pytest.raises(ConnectorError, match="reserved"):
        export(cluster, "parquet")
    for n in (4, 5):
        write(cluster, b=n)
        export(cluster, "parquet", errors_deadletterqueue_topic_name="letters")
    assert rows("parquet") == [("b", 5)]
    assert [letter.key for letter in cluster.topic("letters").read()] == [b"a"]


@ALL_KINDS
def test_events_keep_keys_that_their_values_lack(cluster, kind):
    send(cluster, "lacking", (b"ann", {"n": 1}), (b"ann", {"n": 2}))
    export(cluster, kind, topics="lacking")
    assert rows(kind) == [("ann", 1), ("ann", 2)]


@pytest.mark.parametrize("kind", ["csv", "jsonl"])
def test_key_that_the_values_repeat_gets_no_column_until_one_does_not(cluster, kind):
    send(cluster, "events", (b"ann", {"who": "ann"}))
    export(cluster, kind, topics="events")
    assert read(kind) == [{"who": "ann"}]
    send(cluster, "events", (b"bob", {"who": "cat"}))
    if kind == "csv":
        with pytest.raises(ConnectorError, match="no column for keys; delete it"):
            export(cluster, kind, topics="events")
        Path("out.csv").unlink()
    export(cluster, kind, topics="events")
    assert read(kind)[-1] == {"key": "bob", "who": "cat"}


@ALL_KINDS
def test_binary_keys_are_kept_without_loss(cluster, kind):
    for key in (b"\0\x80", b"text"):
        send(cluster, "events", (key, {"n": 1}))
        export(cluster, kind, topics="events")
    assert [row["key"] for row in read(kind)] == (
        [b"\0\x80", b"text"] if kind == "parquet" else ["AIA=", "dGV4dA=="]
    )


@ALL_KINDS
@pytest.mark.parametrize("value", [b"caf\xe9", b'{"value":"caf\xe9"}'])
def test_undecodable_bytes_are_escaped(cluster, kind, value):
    send(cluster, "events", (None, value))
    export(cluster, kind, topics="events")
    [row] = read(kind)
    assert (row if isinstance(row, str) else row["value"]) == "caf\\xe9"


@KINDS
@pytest.mark.parametrize("remedy", ["delete", "append"])
def test_recreated_topic_stops_the_sink(cluster, kind, remedy):
    send(cluster, "events", (b"a", {"n": 1}))
    export(cluster, kind, topics="events")
    cluster.topic("events").delete()
    send(cluster, "events", (b"b", {"n": 2}))
    with pytest.raises(ConnectorError, match=r"created again.*delete the output.*--append"):
        export(cluster, kind, topics="events")
    assert rows(kind) == [("a", 1)]
    if remedy == "delete":
        (shutil.rmtree if kind == "parquet" else Path.unlink)(Path(f"out.{kind}"))
    export(cluster, kind, topics="events", append=remedy == "append")
    assert rows(kind) == [("a", 1), ("b", 2)][remedy == "delete" :]
