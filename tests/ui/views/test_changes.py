"""Changes to topics, groups, connectors, dead letters, schemas and brokers."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import streamlog
from streamlog import connectors
from streamlog.ui.views.topics import redacted
from tests.support.waiting import until
from tests.ui.consoles import FIELDS, Client, avro, client_of


@pytest.fixture
def console(shop: Path) -> Iterator[Client]:
    with streamlog.open(shop, sync="off") as cluster, client_of(cluster, allow_changes=True) as client:
        yield client


def test_topic_is_created_changed_and_deleted_by_name(cluster: streamlog.Cluster, client: Client) -> None:
    assert "Created topic t." in client.page(client.post("/topics/create", name="t", partitions="2").location)
    client.post("/topics/t/partitions", partitions="3")
    client.post("/topics/t/options", option="retention.ms", value="60000")
    client.post("/topics/t/options", 400, option="retention.ms", value="soon")
    client.post("/topics/create", 400, name="huge", partitions="99999999")
    assert (len(cluster.topic("t")), cluster.topic("t").config_overrides) == (3, {"retention.ms": "60000"})
    client.post("/topics/t/delete", 400, confirm="T")
    assert cluster.topics == ["t"]
    client.post("/topics/t/delete", confirm="t")
    assert cluster.topics == []


def test_passwords_in_options_are_redacted() -> None:
    assert redacted("ssl.keystore.password", "hunter2") == redacted("sasl.jaas.config", "x") == "***"
    assert "hunter2" not in redacted("remote.url", "postgresql://shop:hunter2@db/orders")


def test_passwords_in_steps_are_redacted_in_json_too(console: Client) -> None:
    app = streamlog.Streams(console.site.cluster, "audit")
    orders = app.stream("orders", value="json")
    orders.filter(streamlog.col.id != "postgresql://shop:hunter2@db").to("audited")
    app.run(stop_at_end=True)
    console.sample()
    steps = str(console.json("/flow?node=application:audit&steps=1")["steps"])
    assert "postgresql://shop" in steps and "hunter2" not in steps


def test_reset_commits_what_the_preview_showed(console: Client) -> None:
    group = console.site.cluster.consumer_group("billing")
    page = console.page("/group?name=billing&to=shift&value=-4", "Reads 4 offsets again")
    assert set(group.offsets().values()) == {15}
    console.post("/group/reset?name=billing", offsets=re.search(r'name="offsets" value="(.*?)"', page)[1])
    assert set(group.offsets().values()) == {11}
    assert "Invalid shift" in console.json("/group?name=billing&to=shift&value=x")["reset"]["error"]
    console.post("/group/delete?name=billing", 400)
    console.post("/group/delete?name=billing", confirm="billing")
    assert "billing" not in console.site.cluster.groups


def test_letters_are_grouped_and_resent_once(console: Client) -> None:
    def resend(**form: str) -> int:
        console.post("/letters/resend", topic="orders-dead", **form)
        console.sample()
        partitions = console.site.cluster.topic("orders").partitions
        return sum(len(one.read(isolation_level="read_uncommitted")) for one in partitions)  # with the copies

    (group,) = console.json("/letters")["groups"]
    assert (group["error"], group["pattern"], group["count"]) == ("ValueError", "order … is too cheap", 3)
    assert resend(letter="0@1") == 31 and console.json("/letters")["topics"] == {"orders-dead": 2}
    assert resend(group=group["id"]) == 33 and console.json("/letters")["groups"] == []
    assert resend() == 33


def test_letters_of_a_streams_application_have_their_error(console: Client) -> None:
    app = streamlog.Streams(console.site.cluster, "divider", dead_letters="failed")
    app.stream("orders", value="json").map(lambda order: 1 / order["total"]).to("inverses")
    app.run(stop_at_end=True)
    console.sample()
    (group,) = console.json("/letters?topic=failed")["groups"]
    assert (group["error"], group["examples"][0]["origin"]) == ("ZeroDivisionError", "orders-0@0")
    assert "division by zero" in group["pattern"]
    assert "in <lambda>" in group["traceback"] and group["examples"][0]["attempts"] == 1


def test_letter_shows_its_traceback_attempts_and_time_as_text(console: Client) -> None:
    about = [
        ("attempts", b"17"),
        ("time", b"86400000"),
        ("exception.stacktrace", b"at <script>\x1b pwd=hunter2"),
    ]
    with console.site.cluster.producer() as producer:
        for headers in (about, [("attempts", b"<b>"), ("time", b"9" * 5_000)]):
            named = [(f"__connect.errors.{name}", value) for name, value in headers]
            producer.send("orders-dead", b"1", headers=named)
    console.sample()
    page, shown = console.page("/letters"), "at &lt;script&gt;\\x1b pwd=***</pre>"
    assert shown in page and ">17<" in page and "1970-01-02 00:00:00.000" in page
    assert shown in console.page("/topics/orders-dead/messages?record=0@3")
    _, group = console.json("/letters")["groups"]
    assert [(each["attempts"], each["failed_ms"]) for each in group["examples"]] == [
        (17, 86_400_000),
        (None, None),
    ]


def test_failing_connector_is_reported_and_controlled(console: Client) -> None:
    def unavailable(records: list[streamlog.Record]) -> None:
        raise ConnectionError("postgresql://shop:hunter2@db/orders is down")

    def state() -> str:
        console.sample()
        return next(one["state"] for one in console.json("/connectors")["connectors"] if one["name"] == "db")

    def is_in_flow() -> bool:
        return "sink:db" in console.site.sampler.components.result.nodes

    with connectors.Worker(console.site.cluster) as worker:
        worker.sink("db", unavailable, "orders")
        until(lambda: state() == "RETRYING" and console.json("/")["problems"] and is_in_flow())
        for url in ("/", "/connectors", "/flow?node=sink:db"):
            assert "hunter2" not in console.page(url, "is down")
        console.post("/connectors/control", name="db", verb="pause")
        until(lambda: state() == "PAUSED")


def test_schema_trial_reports_without_registering(console: Client) -> None:
    def verdict(text: str) -> tuple[str, str]:
        trial = console.json(console.post("/schema/check?subject=payments-value", schema=text).location)[
            "trial"
        ]
        return trial["verdict"], " ".join(trial["messages"])

    required = avro([*FIELDS, {"name": "zip", "type": "int"}])
    optional = avro([*FIELDS, {"name": "zip", "type": "int", "default": 0}])
    assert verdict(required)[0] == "Not compatible" and "zip" in verdict(required)[1]
    assert (verdict(optional)[0], verdict("{")[0]) == ("Compatible", "Invalid")
    console.post("/schema/register?subject=payments-value", 400, schema=required)
    page = console.json(console.post("/schema/register?subject=payments-value", schema=optional).location)
    assert page["versions"] == [1, 2, 3] and ["+", '      "name": "zip",'] in page["differences"]


def test_python_lines_reproduce_the_faults() -> None:
    def faults(cluster: streamlog.Cluster) -> object:
        return [broker.state for broker in cluster.brokers], repr(cluster.network)

    with streamlog.open(":memory:", brokers=3) as cluster, client_of(cluster, allow_faults=True) as client:
        cluster.create_topic("t", partitions=3, replication_factor=3)
        client.post("/brokers/fault", fault="crash", broker=1)
        client.post("/brokers/fault", 400, fault="crash", broker=1)
        client.post("/brokers/fault", 400, fault="crash", broker=7)
        until(lambda: client.sample() or client.json("/")["under_replicated"] == 3)
        assert "Broker 1 has been down" in client.json("/")["problems"][0]["headline"]
        client.post("/brokers/fault", fault="cut-off", broker=2)
        client.sample()
        page = client.json("/brokers")
        assert [broker["state"] for broker in page["brokers"]] == ["running", "down", "cut off"]
        with streamlog.open(":memory:", brokers=3) as other:
            exec("\n".join(page["faults"]), {"cluster": other})
            assert faults(other) == faults(cluster)
        client.post("/brokers/fault", fault="heal")


def test_large_cluster_is_paged_and_its_flow_is_a_neighborhood(
    cluster: streamlog.Cluster, client: Client
) -> None:
    for number in range(70):
        cluster.create_topic(f"t{number:02}")
    cluster.consumer_group("g", ["t07", "t08"]).reset_offsets("earliest")
    client.sample()
    assert [one["name"] for one in client.json("/topics?page=2")["topics"]] == [
        f"t{n}" for n in range(50, 70)
    ]
    flow = client.json("/flow?node=topic:t07")
    assert (flow["node_count"], {node["name"] for node in flow["nodes"]}) == (71, {"t07", "t08", "g"})
    assert client.http.get("/jump?q=T07").location == "/topics/t07/messages"


def test_records_that_were_deleted_unread_are_shown_before_and_after_the_group_resumes(tmp_path) -> None:
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.create_topic("orders", partitions=2)
        with cluster.producer() as producer:
            for number in range(20):
                producer.send("orders", b"order", partition=number % 2)
        group = cluster.consumer_group("billing", ["orders"])
        group.reset_offsets({("orders", 0): 2})
        cluster.topic("orders")[0].delete_records(5)
        with client_of(cluster, str(tmp_path)) as client:
            client.sample()
            partitions = client.json("/group?name=billing")["partitions"]
            assert [(row["lag"], row["missed"]) for row in partitions] == [(5, 3), (10, 0)]
            client.page("/", "billing will miss 3 records")
            group.run(print, stop_at_end=True)
            client.sample()
            client.page("/", "missed 3 records of orders-0")
