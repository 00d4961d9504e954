"""The console after its directory or a topic was deleted or replaced."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from html import unescape
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import UnknownTopicOrPartitionError
from tests.support.stale_directories import CHANGES, change, contents, fill, prepare, recreate_topic
from tests.support.waiting import until
from tests.ui.consoles import Client, client_of, opened

POLL = {"X-Console": "poll"}


def token_of(page: str) -> str:
    return re.search(r'name="form_token" value="([^"]+)"', page)[1]


def poll_url(page: str) -> str:
    return unescape(re.search(r'data-poll="([^"]+)"', page)[1])


@pytest.mark.parametrize(
    ("how", "mode"), [*((how, "r") for how in CHANGES), ("moved", "rw"), ("relinked", "rw")]
)
def test_stale_directory_is_reported_and_nothing_is_written(tmp_path: Path, how: str, mode: str) -> None:
    link = prepare(tmp_path)
    with (
        streamlog.open(link, mode=mode) as cluster,
        client_of(cluster, str(link), allow_changes=True) as client,
    ):
        change(tmp_path, how)
        before = contents(link)
        response = client.http.get("/topics.json")
        assert response.status_code == 503 and "deleted or replaced" in response.json["error"]
        page = client.http.get("/topics/t/messages?follow=1", headers=POLL)
        assert page.status_code == 200 and "Restart the console" in page.text and "<nav" in page.text
        client.post("/topics/t/produce", 503, value="x")
        client.post("/topics/create", 503, name="u")
        client.post("/sql/run", 503, q="CREATE STREAM s (a INT) WITH (kafka_topic='s', partitions=2)")
        assert contents(link) == before and link.exists() == (how not in ("deleted", "moved"))


@pytest.mark.parametrize("how", ["deleted", "relinked"])
def test_directory_that_changes_while_it_is_being_opened_gets_no_change(tmp_path: Path, how: str) -> None:
    prepare(tmp_path)
    path = tmp_path / ("data" if how == "deleted" else "link")

    @contextmanager
    def open_late() -> Iterator[streamlog.Cluster]:
        change(tmp_path, how)
        with streamlog.open(path, shared=True, sync="off") as writable:
            yield writable

    with (
        streamlog.open(path, mode="r") as cluster,
        client_of(cluster, str(path), allow_changes=True, open_for_changes=open_late) as client,
    ):
        client.post("/topics/create", 503, name="u")
    if how == "deleted":
        assert not list(path.iterdir())
    else:
        with streamlog.open(path, mode="r") as other:
            assert other.topics == ["t"]


@pytest.mark.parametrize(("count", "partitions"), [(2, 2), (4, 2), (9, 2), (4, 1), (4, 3)])
def test_follow_continues_with_a_recreated_topic(
    cluster: streamlog.Cluster, client: Client, count: int, partitions: int
) -> None:
    fill(cluster, "old")
    url = poll_url(client.page("/topics/t/messages?follow=1", "old 3"))
    cluster.delete_topic("t")
    assert "was deleted" in client.http.get(url, headers=POLL).text
    fill(cluster, "new", count, partitions)
    until(lambda: f"new {count - 1}" in client.http.get(url, headers=POLL).text)
    page = client.http.get(url, headers=POLL).text
    assert all(f"new {number}" in page for number in range(count)) and "old 0" not in page
    assert "deleted and recreated" in page and poll_url(page) == url


def test_offsets_and_results_of_a_deleted_topic_are_not_reused(
    cluster: streamlog.Cluster, client: Client
) -> None:
    fill(cluster, "old", 60)
    cursor = "/topics/t/messages?cursor=0:0-2,1:0-2"
    assert client.json(cursor)["records"][0]["value"].startswith("old")
    older = client.json("/topics/t/messages")["search"]["next"]
    export = client.http.get("/topics/t/export")
    recreate_topic(cluster, 60)
    assert client.json(cursor)["records"][0]["value"].startswith("new")
    response = client.http.get(older)
    assert response.status_code == 410 and "deleted and recreated" in response.text
    with pytest.raises(UnknownTopicOrPartitionError, match="deleted and recreated"):
        export.get_data()


def test_format_of_a_recreated_topic_is_detected_again(cluster: streamlog.Cluster, client: Client) -> None:
    for value, expected in ((b"text", "Text"), (b'{"a": 1}', "JSON")):
        cluster.create_topic("t", partitions=2)
        with cluster.producer() as producer:
            producer.send("t", value, partition=0)
        client.sample()
        assert client.json("/topics")["topics"][0]["format"] == expected
        cluster.delete_topic("t")


@pytest.mark.parametrize("mode", ["owner", "idle", pytest.param("kafka", marks=pytest.mark.long)])
def test_form_of_an_earlier_topic_changes_nothing(tmp_path: Path, mode: str) -> None:
    forms = {
        "/topics/t/produce": ("/topics/t/produce", {"value": "x"}),
        "/topics/t/partitions": ("/topics/t/partitions", {"partitions": "3"}),
        "/group?name=g&to=earliest": ("/group/reset?name=g", {"offsets": "t:0:1"}),
        "/topics/t/options": ("/topics/t/options", {"option": "retention.ms", "value": "99999999"}),
        "/topics/t/options?again": ("/topics/t/delete", {"confirm": "t"}),
    }
    with (
        opened(mode, prepare(tmp_path)) as (cluster, location),
        client_of(cluster, location, allow_changes=True) as client,
    ):

        def commit() -> None:
            with client.site.changing() as writable:
                writable.consumer_group("g", ["t"]).reset_offsets("latest")
            until(
                lambda: (
                    client.sample()
                    or "t" in getattr(client.site.sampler.groups.result.get("g"), "topics", ())
                )
            )

        commit()
        tokens = {page: token_of(client.page(page)) for page in forms}
        with client.site.changing() as writable:
            recreate_topic(writable)
        commit()
        before = (
            cluster.describe_partitions(),
            cluster.topic("t").config,
            cluster.consumer_group("g").offsets(),
        )
        for page, (url, form) in forms.items():
            assert "deleted and recreated" in client.post(url, 409, form_token=tokens[page], **form).text
        assert before == (
            cluster.describe_partitions(),
            cluster.topic("t").config,
            cluster.consumer_group("g").offsets(),
        )
        for page, (url, form) in forms.items():
            client.post(url, form_token=token_of(client.page(page)), **form)


def test_sql_from_an_earlier_page_changes_only_other_topics(
    cluster: streamlog.Cluster, client: Client
) -> None:
    for name, topic in (("s", "t"), ("u", "u")):
        cluster.sql(
            f"CREATE STREAM {name} (a INT) WITH (kafka_topic='{topic}', partitions=2, value_format='JSON')"
        )
    token = token_of(client.page("/sql"))
    recreate_topic(cluster, 0)

    def error_of(text: str, token: str) -> object:
        return client.json(client.post("/sql/run", q=text, form_token=token).location)["result"]["error"]

    for text in ("INSERT INTO s (a) VALUES (1)", "DROP STREAM S DELETE TOPIC"):
        assert error_of(text, token)["message"].startswith("Topic t was deleted and recreated")
    assert not cluster.sql("SELECT * FROM s")
    assert error_of("INSERT INTO u (a) VALUES (1)", token) is None
    assert error_of("INSERT INTO s (a) VALUES (1)", token_of(client.page("/sql"))) is None


def test_links_to_records_of_a_deleted_topic_are_rejected(tmp_path: Path) -> None:
    with streamlog.open(tmp_path, sync="off") as cluster, client_of(cluster, allow_changes=True) as client:
        fill(cluster, "old")
        page = client.page("/topics/t/messages?record=0@1", "old 2")
        links = set(map(unescape, re.findall(r'href="(/topics/t/(?:download|export|produce)\?[^"]*)"', page)))
        assert len(links) == 5
        recreate_topic(cluster)
        assert {client.http.get(link).status_code for link in links} == {410}
