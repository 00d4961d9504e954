"""A Streams application gives the same results on a directory and on a real Kafka."""

from collections import Counter
from pathlib import Path

import pytest

import streamlog
from benchmarks.kafka_brokers import kafka_brokers
from streamlog import Cluster, Streams, TopicPartition, col, count, sum_, tumbling
from streamlog.client.services.derived_topics import EVENT_TIME, readable_config
from streamlog.errors import TopologyChangedError
from streamlog.streams import Table
from tests.integration.kafka.broker import LIGHT, PASSWORDS
from tests.streams.partitioned_joins import NUMBERS, PARTITIONS, Shop
from tests.support.waiting import until

MINUTE_MS = 60_000
BEGIN_MS = 1_700_000_000_000 - 1_700_000_000_000 % MINUTE_MS


def program(cluster: Cluster, name: str) -> Streams:
    app = Streams(cluster, f"{name}-app")
    lines = app.stream(f"{name}-lines", value="str")
    lines.flat_map(str.split).group_by(lambda word: word).count("words").to(f"{name}-words")
    clicks = app.stream(f"{name}-clicks", key="str", value="json")
    pages: Table[str, object] = (
        clicks.group_by(col.page)
        .window(tumbling("1m", grace="10s"))
        .aggregate("pages", n=count(), ms=sum_(col.ms))
    )
    pages.to(f"{name}-pages")
    sales = app.stream(f"{name}-sales", key="str", value="json")
    clicks.join(sales, lambda click, sale: [click["ms"], sale], within="10s").to(f"{name}-pairs")
    return app


def fill(cluster: Cluster, name: str) -> None:
    for topic, partitions in (("lines", 3), ("clicks", 2), ("sales", 2)):
        cluster.create_topic(f"{name}-{topic}", partitions=partitions, config={"retention.ms": -1})
    with cluster.producer(key_serializer="str", value_serializer="json") as producer:
        for number in range(300):
            at, user = BEGIN_MS + number * 1000, f"u{number % 7}"
            click = {"page": f"/{number % 4}", "ms": number}
            producer.send(f"{name}-clicks", click, key=user, timestamp=at)
            if not number % 10:
                producer.send(f"{name}-sales", number, key=user, timestamp=at)
    with cluster.producer() as producer:
        for number in range(200):
            producer.send(f"{name}-lines", b"a b%d c" % (number % 5), timestamp=BEGIN_MS + number)


def records(cluster: Cluster, topic: str) -> list[streamlog.Record]:
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
        reader.assign([TopicPartition(topic, number) for number in range(len(cluster.topic(topic)))])
        return list(reader)


def results(
    cluster: Cluster, name: str
) -> tuple[dict[object, object], dict[object, object], Counter[object]]:
    """Return the last value per word and per page and minute, and the count of each joined pair."""
    words, pages = (
        {record.key: record.value for record in records(cluster, f"{name}-{topic}")}
        for topic in ("words", "pages")
    )
    return words, pages, Counter((record.key, record.value) for record in records(cluster, f"{name}-pairs"))


def test_directory_and_kafka_give_the_same_results(connected: Cluster, name: str, tmp_path: Path) -> None:
    found = []
    with streamlog.open(tmp_path / "data", sync="off") as directory:
        for cluster in (directory, connected):
            fill(cluster, name)
            program(cluster, name).run(stop_at_end=True)
            found.append(results(cluster, name))
    assert found[0] == found[1]
    words, pages, pairs = found[0]
    assert words[b"a"] == b"200" and len(pages) == 4 * 5 and sum(pairs.values()) > 30
    assert set(pairs.values()) == {1}
    state = {record.key: record.value for record in records(connected, f"{name}-app-words-changelog")}
    assert state[b"a"] == b"200"  # the changelog is readable by any consumer


def test_join_of_inputs_with_different_partitioners(connected: Cluster, name: str) -> None:
    name = name[-30:]  # leaves space for the generated names of internal topics
    shop = Shop(connected, "table-table", f"{name}-")
    shop.write("crc32", "murmur2", range(900))  # enough to be sampled at both ends
    shop.app().run(stop_at_end=True)
    until(lambda: shop.matched() == list(range(900)), "some orders were not joined", 30)


def test_join_with_murmur2_inputs_and_least_privileges(
    guarded_url: str, connected: Cluster, name: str
) -> None:
    admin = pytest.importorskip("confluent_kafka.admin")
    name = name[-30:]  # leaves space for the generated names of internal topics
    shop = Shop(connected, "foreign key", f"{name}-")
    shop.write("murmur2", "murmur2")
    connected.create_topic(f"{name}-pairs", PARTITIONS, retention_ms=-1)
    # This broker allows everything on a resource without ACLs, so the placeholder group needs one too.
    rules = [
        ("GROUP", "streamlog-without-group", "LITERAL", "ALL", "DENY"),
        *(
            (kind, f"{name}-app", "PREFIXED", "ALL", "ALLOW")
            for kind in ("TOPIC", "GROUP", "TRANSACTIONAL_ID")
        ),
        ("TOPIC", f"{name}-pairs", "LITERAL", "WRITE", "ALLOW"),
        *(("TOPIC", f"{name}-{topic}", "LITERAL", "READ", "ALLOW") for topic in ("orders", "customers")),
    ]
    acls = [
        admin.AclBinding(kind, resource, pattern, "User:mallory", "*", operation, permission)
        for kind, resource, pattern, operation, permission in rules
    ]
    for created in connected._backend.admin.client.create_acls(acls).values():
        created.result(30)
    login = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "PLAIN", "sasl_username": "mallory"}
    with streamlog.connect(guarded_url, timeout=60, sasl_password=PASSWORDS["mallory"], **login) as cluster:
        until(
            lambda: not readable_config(cluster, f"{name}-customers"), "the ACLs never reached the broker", 30
        )
        shop.app(cluster).run(stop_at_end=True)
    until(lambda: shop.matched() == list(NUMBERS), "some orders were not joined", 30)
    changelog = next(one for one in connected.topics if one.startswith(f"{name}-app") and "changelog" in one)
    assert connected.topic(changelog).config_overrides.items() >= EVENT_TIME.items()


@pytest.mark.long
def test_application_is_right_or_refuses_after_its_offsets_expire_and_it_is_edited(
    url: str, tmp_path: Path
) -> None:
    def build(cluster: Cluster, least: int) -> Streams:
        app = Streams(cluster, "shop")
        orders = app.stream("orders", key="str", value="json")
        orders.filter(col.total >= least).group_by(col.shop).count("large")
        return app

    def send(cluster: Cluster) -> None:
        with cluster.producer(key_serializer="str", value_serializer="json") as producer:
            for total in range(20):
                producer.send("orders", {"total": total, "shop": f"s{total % 2}"}, key=f"u{total}")

    options = {**LIGHT, "offsets.retention.minutes": 1, "offsets.retention.check.interval.ms": 1_000}
    with (
        kafka_brokers(tmp_path, 1, options) as bootstrap,
        streamlog.connect(f"kafka://{bootstrap}") as cluster,
    ):
        cluster.create_topic("orders", 2)
        send(cluster)
        build(cluster, 10).run(stop_at_end=True)
        group = cluster.consumer_group("shop")
        assert group.offsets()
        until(lambda: not group.offsets(), "the offsets did not expire", 150)
        send(cluster)
        edited = build(cluster, 4)
        with pytest.raises(TopologyChangedError, match=r"app.reset\('large'\)"):
            edited.run(stop_at_end=True)
        edited.reset("large")
        edited.run(stop_at_end=True)
        assert dict(edited.store("large")) == {"s0": 16, "s1": 16}
