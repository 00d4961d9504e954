"""Copies are replicated like the target's own topics, and the dry run predicts the real run."""

import json
from urllib.request import ProxyHandler, Request, build_opener

import pytest

import streamlog
from streamlog import Streams
from streamlog.client.services.internals import backend_of
from streamlog.connectors.mirror import mirror_target
from streamlog.errors import ConfigError, IllegalStateError, PolicyViolationError
from streamlog.wire.handlers.requests import SERVED
from tests.integration.moved_shop import predicted_mirror, send
from tests.support.backend_kinds import skip_without_kafka_queues


@pytest.fixture
def production():
    with streamlog.open(
        ":memory:", sync="off", brokers=3, default_replication_factor=3, min_insync_replicas=2
    ) as opened:
        yield opened


@pytest.fixture
def kafka():
    pytest.importorskip("confluent_kafka")
    with (
        streamlog.open(":memory:", sync="off") as opened,
        streamlog.connect(f"kafka://{opened.listen(port=0).bootstrap_servers}") as connected,
    ):
        yield connected


def replication(cluster, name):
    topic = cluster.topic(name)
    return topic.replication_factor, int(topic.config["min.insync.replicas"])


def count(cluster):
    send(cluster, "in", range(2))
    app = Streams(cluster, "app")
    app.stream("in", key="str").group_by_key().count("n").to("counts")
    app.run(stop_at_end=True)


def add_queue(cluster, **options):
    send(cluster, "jobs", range(2))
    cluster.share_group("workers", "jobs", **options)


def test_all_topics_get_the_targets_replication(cluster, production):
    count(cluster)
    cluster.topic("in").alter_config({"min.insync.replicas": 1})
    cluster.share_group("workers", "in").schedule("in", b"later", delay="1d")
    predicted_mirror(cluster, production)
    found = {name: replication(production, name) for name in backend_of(production).topics}
    assert found.pop("_streamlog_flow") == (3, 1)  # declarations must work while one replica runs
    assert set(found.values()) == {(3, 2)}


def test_option_sets_the_factor_and_keeps_the_copy_writable(cluster, production):
    send(cluster, "in", range(2))
    with pytest.raises(ConfigError, match="number of brokers, 3"):
        streamlog.mirror(cluster, production, replication_factor=4)
    assert predicted_mirror(cluster, production, replication_factor=1).records == 2
    assert replication(production, "in") == (1, 1)


def test_internal_topics_follow_their_inputs_and_not_a_lower_default(cluster):
    count(cluster)
    cluster.sql("CREATE STREAM plain (n INT)")
    with streamlog.open(":memory:", sync="off", brokers=3, default_replication_factor=1) as target:
        target.create_topic("in", partitions=2, replication_factor=2)
        factors = {topic.name: topic.replicas for topic in predicted_mirror(cluster, target).topics}
    assert (factors.pop("plain"), factors.pop("_sql"), set(factors.values())) == (1, 3, {2})


def test_default_that_may_not_be_read_still_applies(cluster, production, monkeypatch):
    send(cluster, "in", range(2))
    monkeypatch.setattr(mirror_target, "readable_broker_config", lambda _: {})
    assert streamlog.mirror(cluster, production, dry_run=True).topics[0].replicas == -1
    assert streamlog.mirror(cluster, production).topics[0].replicas == 3


def test_locks_and_event_stores_are_reported_in_every_run(cluster, kafka):
    skip_without_kafka_queues()
    add_queue(cluster, record_lock_duration_ms=45_000)
    cluster.event_store("accounts")
    for _ in range(2):
        report = predicted_mirror(cluster, kafka)
        assert report.moved == ("queue 'workers'",)
        assert [note.partition(":")[0] for note in report.left_behind] == ["event store 'accounts'"]
        assert "its locks of 45000 ms" in report.cautions[0]


def test_tables_get_a_caution_about_update_on_kafka(cluster, kafka):
    cluster.declare_topic("orders", key=str, value=int, partitions=2)
    cluster.declare_topic("prices", key=str, value=int, table=True, partitions=2)
    assert predicted_mirror(cluster, kafka, topics="orders").cautions == ()
    [caution] = predicted_mirror(cluster, kafka).cautions
    assert (
        caution.startswith("update() and transact() are not available on Kafka") and "on 'prices'," in caution
    )
    assert streamlog.mirror(cluster, ":memory:").cautions == ()


def test_index_moves_to_a_directory_and_is_reported_on_kafka(cluster, kafka, tmp_path):
    cluster.create_topic("accounts", 2, index=True)
    [note] = predicted_mirror(cluster, kafka).left_behind
    assert "index of 'accounts'" in note and "will be slower" in note
    with streamlog.open(tmp_path / "copy", sync="off") as copy:
        assert not predicted_mirror(cluster, copy).left_behind
        assert copy.topic("accounts").config["index"] == "true"


def test_queue_moves_once_the_brokers_are_new_enough(cluster, kafka, monkeypatch):
    skip_without_kafka_queues()
    add_queue(cluster)
    with monkeypatch.context() as older:
        older.delitem(SERVED, 90)  # DescribeShareGroupOffsets
        report = streamlog.mirror(cluster, kafka, dry_run=True)
        with pytest.raises(IllegalStateError, match=r"'workers' is not moved: .*need Apache Kafka 4\.4"):
            streamlog.mirror(cluster, kafka)
    assert report.moved == () and report.left_behind[0].endswith("need Apache Kafka 4.4")
    assert predicted_mirror(cluster, kafka).left_behind == ()
    assert kafka.share_group("workers").status().waiting >= 2


def test_workers_on_the_target_are_predicted(cluster, tmp_path):
    add_queue(cluster)
    with streamlog.open(tmp_path / "copy", sync="off") as target:
        streamlog.mirror(cluster, target)
        cluster.share_group("workers", "jobs").run(lambda job: None, stop_at_end=True)
        with target.share_group("workers", "jobs").consumer() as worker:
            worker.poll(0)
            [note] = streamlog.mirror(cluster, target, dry_run=True).left_behind
            with pytest.raises(IllegalStateError, match="has workers on the target"):
                streamlog.mirror(cluster, target)
    assert "has workers on the target" in note
    assert streamlog.mirror(cluster, str(tmp_path / "copy"), dry_run=True).left_behind == ()


def test_dry_run_reports_a_topic_that_the_target_forbids(cluster, kafka, monkeypatch):
    def forbid(*_):
        raise PolicyViolationError("too few partitions")

    send(cluster, "in", range(2))
    monkeypatch.setattr("streamlog.backends.kafka.connection.Connection.validate_topic", forbid)
    assert streamlog.mirror(cluster, kafka, dry_run=True).left_behind == (
        "all records, because too few partitions",
    )


def test_conflicting_schema_is_predicted_and_can_be_imported_as_advised(cluster, tmp_path):
    pytest.importorskip("waitress")
    schema = cluster.schemas.register("shop.Name", '"string"')  # only the record refers to it
    cluster.create_topic("in").write(b"\0\0\0\0\1\6ann")
    with streamlog.open(":memory:taken") as taken, streamlog.open(":memory:") as free:
        taken.schemas.register("own-value", '"int"')
        with pytest.raises(ConfigError, match=r"uses the ID 1.*IMPORT"):
            streamlog.mirror(cluster, taken, dry_run=True)
        for registry, problem in ((taken, "uses the ID 1"), (free, "lacks 1 ID")):
            url = registry.schemas.listen(port=0).url
            with streamlog.connect(":memory:", schema_registry_url=url) as target:
                [note] = streamlog.mirror(cluster, target, "in", dry_run=True).left_behind
                with pytest.raises(ConfigError, match=problem):
                    streamlog.mirror(cluster, target, "in")
            assert problem in note and "IMPORT" in note
        for method, path, body in (
            ("PUT", "mode/shop.Name", {"mode": "IMPORT"}),
            ("POST", "subjects/shop.Name/versions", {"schema": schema.schema, "id": 1, "version": 1}),
        ):
            headers = {"Content-Type": "application/json"}
            request = Request(f"{url.rstrip('/')}/{path}", json.dumps(body).encode(), headers, method=method)
            build_opener(ProxyHandler({})).open(request).close()
        with streamlog.connect(":memory:taken", schema_registry_url=url) as target:
            assert predicted_mirror(cluster, target, topics="[!_]*").left_behind == ()
            assert target.schemas.decode(target.topic("in")[0].read()[0]).value == "ann"
