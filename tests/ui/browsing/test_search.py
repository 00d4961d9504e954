"""Searching, paging, following and exporting, compared with reading the whole topic."""

import csv
import io
import json
from random import Random
from typing import Any
from urllib.parse import urlencode

import pytest

import streamlog
from streamlog.ui.browsing import search
from streamlog.ui.browsing.scanning import Filter, Scanner
from streamlog.ui.views import messages
from tests.support.waiting import until
from tests.ui.consoles import Client

FILTERS = {
    "": lambda value: True,
    "WHERE n % 5 = 0 -- a comment": lambda value: value["n"] % 5 == 0,
    "where n = 3 OR n = 398": lambda value: value["n"] in (3, 398),
    "TURKU": lambda value: value["city"] == "Turku",
    "jyväskylä": lambda value: value["city"] == "Jyväskylä",
    "JYVÄSKYLÄ": lambda value: value["city"] == "Jyväskylä",
}


def all_pages(client: Client, url: str | None) -> list[dict[str, Any]]:
    records = []
    while url:
        page = client.json(url.replace("messages.json", "messages"))
        assert page["search"]["error"] is None
        records, url = records + page["records"], page["search"]["next"]
    return records


def fill(cluster: streamlog.Cluster) -> list[dict[str, Any]]:
    """Write records to partitions with very different rates, among aborted ones and transaction markers."""
    random, values = Random(1), []
    cluster.create_topic("t", partitions=4, retention_ms=-1)
    with cluster.producer(
        transactional_id="x", value_serializer=lambda one: json.dumps(one).encode()
    ) as producer:
        for first in range(0, 400, 40):
            with producer.transaction():
                for n in range(first, first + 40):
                    values.append({"n": n, "city": random.choice(["Oulu", "Oulu", "Turku", "Jyväskylä"])})
                    producer.send(
                        "t", values[-1], partition=random.choice([0] * 8 + [1, 1, 2]), timestamp=n * 10
                    )
            with pytest.raises(ZeroDivisionError), producer.transaction():
                producer.send("t", {"n": 5, "city": "Turku"}, partition=0, timestamp=n * 10).result()
                raise ZeroDivisionError
    return values


@pytest.mark.parametrize("start", ["newest", "oldest"])
def test_pages_list_every_match_once_in_time_order(
    cluster: streamlog.Cluster, client: Client, monkeypatch: pytest.MonkeyPatch, start: str
) -> None:
    monkeypatch.setattr(search, "FIRST_SLICE", 30)
    values = fill(cluster)[:: -1 if start == "newest" else 1]
    for text, matches in FILTERS.items():
        records = all_pages(client, "/topics/t/messages?" + urlencode({"q": text, "from": start}))
        assert [json.loads(record["value"]) for record in records] == list(filter(matches, values)), text


@pytest.mark.parametrize("text", ["", "Oulu", "WHERE n >= 0"])
def test_paging_into_deleted_records_logs_no_warning(cluster, client, caplog, text):
    cluster.create_topic("t", partitions=2)
    with cluster.producer() as producer:
        for n in range(400):
            producer.send("t", json.dumps({"n": n, "city": "Oulu"}).encode(), partition=n % 2)
    first = client.json("/topics/t/messages?" + urlencode({"q": text, "from": "oldest"}))
    for number in range(2):
        cluster.topic("t")[number].delete_records(195)
    records = all_pages(client, first["search"]["next"])
    assert sorted(json.loads(record["value"])["n"] for record in records) == list(range(390, 400))
    with Scanner(cluster, "t", Filter.parse(text), streamlog.Cancellation()) as scanner:
        assert [offset for offset, _ in scanner.scan({0: (100, 197)})[0]] == [195, 196]
    assert "records-missed" not in caplog.text


def test_seeking_by_offset_time_and_period(cluster: streamlog.Cluster, client: Client) -> None:
    fill(cluster)
    records = all_pages(client, "/topics/t/messages?from=offset&at=7&partition=1")
    expected = [record.offset for record in cluster.topic("t")[1].read(7, 1_000)]
    assert [record["offset"] for record in records] == expected
    assert (
        client.json("/topics/t/messages?from=time&at=1970-01-01+00:00:01")["records"][0]["timestamp"] == 1_000
    )
    records = all_pages(client, "/topics/t/messages?since=500&until=600")
    assert [record["timestamp"] for record in records] == list(range(590, 490, -10))


def test_period_is_exact_for_records_that_are_not_in_time_order(
    cluster: streamlog.Cluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.create_topic("t", retention_ms=-1)
    with cluster.producer(value_serializer="json") as producer:
        for series in range(3):
            for minute in range(20):
                producer.send("t", {"series": series}, timestamp=minute * 60_000)
    period = "since=300000&until=420000"
    for query, offsets in (("", [5, 6, 25, 26, 45, 46]), ("WHERE+series=1", [25, 26])):
        found = all_pages(client, f"/topics/t/messages?{period}&from=oldest&q={query}")
        assert [one["offset"] for one in found] == offsets
        assert len(client.http.get(f"/topics/t/export?{period}&q={query}").text.splitlines()) == len(offsets)
    until(lambda: client.json("/topics/t/messages")["search"]["warnings"])
    assert client.json("/topics/t/messages")["histogram"] is None
    monkeypatch.setattr(messages, "LATE_OFFSETS_MAX", 3)
    assert "50 offsets" in client.json(f"/topics/t/messages?{period}")["search"]["warnings"][-1]


@pytest.mark.parametrize("text", ["a/b", "<ÅLAND>", "\N{GRINNING FACE}"])
def test_text_is_found_however_json_escapes_it(cluster: streamlog.Cluster, client: Client, text: str) -> None:
    cluster.create_topic("t")
    with cluster.producer() as producer:
        for value in (rb'["a\/b \u003c\u00E5land\u003e \ud83d\ude00"]', rb'["a\\/b \\u003c\u00e5land>"]'):
            producer.send("t", value)
    assert [one["offset"] for one in all_pages(client, "/topics/t/messages?" + urlencode({"q": text}))] == [0]


def test_histogram_counts_records_by_time(cluster: streamlog.Cluster, client: Client) -> None:
    cluster.create_topic("t", partitions=2, retention_ms=-1)
    times = sorted(Random(2).choices(range(100_000), k=300))
    with cluster.producer() as producer:
        for number, time_ms in enumerate(times):
            producer.send("t", b"v", partition=number % 2, timestamp=time_ms)
    until(lambda: client.json("/topics/t/messages")["histogram"])
    bars = client.json("/topics/t/messages")["histogram"]
    indexes = [(time_ms - bars["start_ms"]) // bars["step_ms"] for time_ms in times]
    assert bars["counts"] == [indexes.count(index) for index in range(indexes[-1] + 1)]


def test_where_sees_the_records_that_a_table_replaces(cluster: streamlog.Cluster, client: Client) -> None:
    cluster.sql("CREATE TABLE t (id STRING PRIMARY KEY, n INT); INSERT INTO t VALUES ('a', 1), ('a', 2)")
    assert [one["offset"] for one in client.json("/topics/t/messages?q=WHERE+n>0")["records"]] == [1, 0]


def test_invalid_condition_is_shown_with_a_caret(cluster: streamlog.Cluster, client: Client) -> None:
    fill(cluster)
    error = client.json("/topics/t/messages?q=WHERE+n>1+AND+nosuch=1")["search"]["error"]
    assert (
        error.endswith("\n  n>1 AND nosuch=1\n          ^^^^^^")
        and "rowpartition, rowoffset, rowtime" not in error
    )
    assert "incomplete" in client.json("/topics/t/messages?q=WHERE+n>")["search"]["error"]


def test_log_lines_are_split_into_columns(cluster: streamlog.Cluster, client: Client) -> None:
    cluster.create_topic("t")
    with cluster.producer() as producer:
        producer.send_many("t", [(None, b"2026-01-05 10:00:0%d ERROR no reply" % n) for n in range(5)])
    fields = client.json("/topics/t/messages")["records"][0]["fields"]
    assert (fields["level"]["text"], fields["message"]["text"]) == ("ERROR", "no reply")


def test_follow_keeps_the_newest_100_and_counts_the_rest(cluster: streamlog.Cluster, client: Client) -> None:
    cluster.create_topic("t")
    client.json("/topics/t/messages?follow=1")
    with cluster.producer(linger_ms=60_000) as producer:
        producer.send_many("t", [(None, b"%d" % number) for number in range(250)])

    def polled() -> Any:
        return client.http.get("/topics/t/messages.json?follow=1", headers={"X-Console": "poll"}).json

    until(lambda: polled()["search"]["matches"] == 250)
    assert [one["value"] for one in polled()["records"]] == [str(number) for number in range(249, 149, -1)]
    assert polled()["search"]["skipped"] == 150


def test_export_is_complete_and_has_no_formulas(cluster: streamlog.Cluster, client: Client) -> None:
    cluster.create_topic("t")
    values = [
        b"=1+1",
        b" @cmd",
        b"\t-2",
        None,
        b"",
        b"\xff\x00",
        b'{"n":\n18446744073709551615}',
        b"x" * 70_000,
    ]
    with cluster.producer() as producer:
        for value in values:
            producer.send("t", value, key=b"+k", headers=[("h", None)])
    rows = list(csv.DictReader(io.StringIO(client.http.get("/topics/t/export?format=csv").text)))
    assert [(row["value"], row["value_format"]) for row in rows[:6]] == [
        *(
            ("'=1+1", "text"),
            ("' @cmd", "text"),
            ("'\t-2", "text"),
            ("", "null"),
            ("", "text"),
            ("/wA=", "base64"),
        )
    ]
    assert {row["key"] for row in rows} == {"'+k"}
    lines = [json.loads(line) for line in client.http.get("/topics/t/export").text.splitlines()]
    assert [line["value"] for line in lines] == [
        "=1+1",
        " @cmd",
        "\t-2",
        None,
        "",
        "/wA=",
        {"n": 2**64 - 1},
        "x" * 70_000,
    ]
    assert len(client.http.get("/topics/t/export?q=cmd").text.splitlines()) == 1
    assert not client.site.exports
