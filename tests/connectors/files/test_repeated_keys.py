"""A key that a later file repeats corrects its row, belongs to an event, or stops that file."""

import os
from itertools import count
from pathlib import Path

import pytest
from msgspec.structs import replace

from streamlog import connectors
from streamlog.client.declarations.descriptions import describe, description_of, descriptions_of
from streamlog.connectors.files import file_reader, imported_keys
from streamlog.errors import ConnectorError
from tests.connectors import importing
from tests.support import waiting

MODIFICATION_TIMES = count(1_700_000_000, 60)


@pytest.fixture(autouse=True, params=["one_batch", "small_batches"])
def inbox(request, cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    if request.param == "small_batches":
        monkeypatch.setattr(file_reader, "CHUNK_BYTES", 16)
        monkeypatch.setattr(imported_keys, "SEARCHES_MAX", 1)
    Path("in").mkdir()
    cluster.create_topic("t", partitions=3)


def deliver(name, keys, n):
    """Write a file whose rows have one value of `n`. Each character of `keys` is a key."""
    Path("draft").write_text("sku,n\n" + "".join(f"{key.strip()},{n}\n" for key in keys))
    os.utime("draft", (next(MODIFICATION_TIMES),) * 2)
    os.replace("draft", f"in/{name}.csv")  # a running source must not see it with another content or time


def source(**options):
    return connectors.files("in", format="csv", key="sku", **options)


def run(cluster, **options):
    importing.copy(cluster, source(**options))


def rows(cluster):
    return " ".join(sorted(f"{row.sku}{row.n}" for row in cluster.sql("SELECT sku, n FROM t")))


def remove_key_use(cluster):
    """Give the topic the description of storage format 4."""
    [own] = descriptions_of(cluster, "t")
    describe(cluster, "t", replace(own, key_use="", kind=None), replaces_own=True)


CHOICES = {
    "append": ({"append": True}, None, "a1 b2 c2"),
    "table": ({}, "CREATE TABLE t (sku STRING PRIMARY KEY, n INT)", "a1 b2 c2"),
    "stream": ({}, "CREATE STREAM t (sku STRING, n INT)", "a1 b1 b2 c2"),
    "stream_and_append": ({"append": True}, "CREATE STREAM t (sku STRING, n INT)", "a1 b1 b2 c2"),
}


@pytest.mark.parametrize("runs", ["one_run", "daily_runs"])
@pytest.mark.parametrize("choice", CHOICES)
def test_repeated_key_stops_its_file_until_its_meaning_is_stated(cluster, runs, choice):
    deliver("first", "ab", 1)
    if runs == "daily_runs":
        run(cluster)
    deliver("second", "bc", 2)
    for _ in range(2):
        with pytest.raises(
            ConnectorError, match=r"second.csv: it has the key 'b'.*--append.*--replace.*STREAM"
        ):
            run(cluster)
    assert rows(cluster) == "a1 b1"
    options, statement, expected = CHOICES[choice]
    if statement:
        cluster.sql(statement)
    run(cluster, **options)
    assert rows(cluster) == expected


def test_replace_continues_a_stopped_import(cluster):
    deliver("stock", "ab", 1)
    run(cluster)
    deliver("stock", "bc", 2)
    with pytest.raises(ConnectorError, match="--replace"):
        run(cluster)
    run(cluster, replace=True)
    assert rows(cluster) == "b2 c2"


@pytest.mark.parametrize("append", [False, True])
@pytest.mark.parametrize("files", [["aba", "ab"], ["ab", "acdefghijc", "a"]], ids=["first", "later"])
def test_key_that_repeats_within_a_file_makes_the_rows_events(cluster, append, files):
    for number, keys in enumerate(files):
        deliver(f"p-2026-01-0{9 - number}", keys, number)
        run(cluster, append=append)
    assert len(rows(cluster).split()) == len("".join(files)) and description_of(cluster, "t").kind is None


@pytest.mark.parametrize("append", [False, True])
def test_growing_file_that_repeats_a_key_has_events(cluster, append):
    deliver("orders", "ab", 1)
    run(cluster, append=append)
    with open("in/orders.csv", "a") as file:
        file.write("a,2\n")
    run(cluster, append=append)
    assert rows(cluster) == "a1 a2 b1"


@pytest.mark.parametrize("runs", ["daily_runs", "archived", "following"])
def test_late_file_adds_only_the_keys_that_no_later_file_has(cluster, runs):
    files = [(1, "abc"), (3, "bd"), (4, "e"), (2, "bcdf")]
    if runs == "following":
        with connectors.Worker(cluster) as worker:
            worker.source("s", source(append=True), to="t")
            for (day, keys), copied in zip(files, (3, 5, 6, 8), strict=True):
                deliver(f"p-2026-01-0{day}", keys, day)
                waiting.until(lambda copied=copied: worker.copied == copied)
    for day, keys in files if runs != "following" else ():
        deliver(f"p-2026-01-0{day}", keys, day)
        run(cluster, append=True)
        if runs == "archived":
            os.remove(*Path("in").iterdir())
    assert rows(cluster) == "a1 b3 c2 d3 e4 f2"


def test_rewritten_file_of_a_table_stops_only_if_it_lacks_a_row(cluster):
    cluster.sql("CREATE TABLE t (sku STRING PRIMARY KEY, n INT)")
    for keys, n in (("ab", 1), ("abc", 2)):
        deliver("stock", keys, n)
        run(cluster)
    deliver("stock", "bc", 3)
    with pytest.raises(ConnectorError, match="has replaced a file"):
        run(cluster)
    assert rows(cluster) == "a2 b2 c2"


@pytest.mark.parametrize("is_first", [False, True])
def test_row_of_a_table_needs_a_key(cluster, is_first):
    if not is_first:
        deliver("first", "a", 1)
        run(cluster, append=True)
    deliver("second", " b", 2)
    with pytest.raises(ConnectorError, match="no value for the key sku"):
        run(cluster, append=True)
    importing.copy(cluster, source(append=True), errors_tolerance="all")
    assert rows(cluster) == ("b2" if is_first else "a1 b2")


def test_topic_with_keyless_rows_still_stops_at_a_repeated_key_and_keeps_them(cluster):
    deliver("first", "a ", 1)
    run(cluster)
    deliver("second", "a", 2)
    with pytest.raises(ConnectorError, match="CREATE TABLE"):
        run(cluster)
    run(cluster, append=True)
    assert rows(cluster) == "None1 a1 a2"


def test_topic_that_was_filled_without_key_use_keeps_its_meaning(cluster):
    deliver("p-2026-01-02", "ab", 2)
    run(cluster)
    remove_key_use(cluster)
    deliver("p-2026-01-03", "b", 3)
    with pytest.raises(ConnectorError, match="CREATE TABLE"):
        run(cluster)
    run(cluster, append=True)
    assert rows(cluster) == "a2 b2 b3"
    deliver("p-2026-01-01", "ac", 1)
    with pytest.raises(ConnectorError, match="CREATE TABLE"):
        run(cluster, append=True)
    cluster.sql("CREATE TABLE t (sku STRING PRIMARY KEY, n INT)")
    run(cluster, append=True)
    assert rows(cluster) == "a2 b3 c1"


def test_events_of_a_topic_without_key_use_do_not_stop_it(cluster):
    deliver("first", "aba", 1)
    run(cluster)
    remove_key_use(cluster)
    deliver("second", "b", 2)
    run(cluster)
    assert rows(cluster) == "a1 a1 b1 b2"


def test_declared_table_needs_a_key_column(cluster):
    cluster.declare_topic("d", key=str, value="json", table=True, partitions=2)
    deliver("stock", "a", 1)
    for options in ({}, {"replace": True}):
        with pytest.raises(ConnectorError, match="needs --key"):
            importing.copy(cluster, connectors.files("in", format="csv", **options), to="d")
    importing.copy(cluster, source(), to="d")
    assert cluster.sql("SELECT COUNT(*) AS n FROM d")[0].n == 1
