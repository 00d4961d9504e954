"""A remote registry that is unavailable: reads are retried, and no record is skipped or becomes NULL."""

import sqlite3

import pytest

import streamlog
from streamlog import connectors, errors, serde
from streamlog.runtime.http_server import HttpServer
from streamlog.schemas.server import Application
from tests.schemas.samples import ID, Order, read, record, records, rows, send
from tests.support.waiting import until


class Flaky:
    """A registry's server that responds with an error while `failures` is positive."""

    def __init__(self, cluster):
        self.application, self.failures, self.status = (
            Application(cluster.schemas, None),
            0,
            "503 Unavailable",
        )

    def __call__(self, environ, start_response):
        if self.failures <= 0:
            return self.application(environ, start_response)
        self.failures -= 1
        start_response(self.status, [])
        return [b"<html>a proxy's page</html>"]


@pytest.fixture
def flaky(cluster):
    application = Flaky(cluster)
    with HttpServer(application, feature="the test's registry", extra="schemas") as server:
        application.url = server.url
        yield application


@pytest.fixture
def remote(cluster, flaky):
    """A cluster that does not retry, with a record whose schema it has not looked up yet."""
    with streamlog.connect(":memory:", schema_registry_url=flaky.url, schema_registry_timeout=0) as opened:
        send(opened, "orders", None, serde.avro(Order).bind(cluster, "orders").serialize(Order(7)))
        yield opened


def test_request_is_retried(cluster, flaky):
    cluster.schemas.register("a", record(ID))
    flaky.failures = 2
    with streamlog.connect(":memory:", config={"schema.registry.url": flaky.url}) as remote:
        assert (remote.schemas.subjects(), flaky.failures) == (["a"], 0)


@pytest.mark.parametrize("status", ["503 Unavailable", "404 Not Found", "401 Unauthorized", "200 OK"])
def test_consumer_keeps_its_position_and_cached_ids_keep_working(remote, flaky, status):
    flaky.failures, flaky.status = 1, status
    with remote.consumer(value_deserializer="schema", stop_at_end=True) as consumer:
        consumer.assign([("orders", 0)])
        with pytest.raises(errors.SchemaRegistryUnavailableError) as caught:
            next(iter(consumer))
        assert caught.value.retriable is not status.startswith("401")
        assert [one.value["id"] for one in consumer] == [7]
    flaky.failures = 1
    assert (read(remote, "orders", serde.avro(Order)), flaky.failures) == ([Order(7)], 1)


def test_sql_fails_instead_of_returning_null(remote, flaky):
    remote.sql("CREATE STREAM declared (id BIGINT) WITH (kafka_topic='orders', value_format='AVRO')")
    for name in ("orders", "declared"):
        flaky.failures = 1
        with pytest.raises(errors.SchemaRegistryUnavailableError):
            rows(remote, f"SELECT id FROM {name}")
    flaky.failures = 3
    remote.sql("CREATE STREAM copied AS SELECT id FROM declared")
    assert (rows(remote, "SELECT id FROM copied"), flaky.failures) == ([(7,)], 0)
    assert "copied-dead-letters" not in remote.topics


def test_stream_writes_no_dead_letters(remote, flaky):
    flaky.failures = 4
    app = streamlog.Streams(remote, "shop", dead_letters="letters")
    app.stream("orders", value=serde.avro(Order)).filter(streamlog.col.id > 0).to("kept")
    app.run(stop_at_end=True)
    assert (read(remote, "kept", serde.avro(Order)), records(remote, "letters")) == ([Order(7)], [])


def test_sink_writes_no_dead_letters(remote, flaky, tmp_path):
    flaky.failures = 1
    with connectors.Worker(remote) as worker:
        sink = connectors.sql(f"sqlite:///{tmp_path}/shop.db")
        worker.sink(
            "copy", sink, "orders", errors_deadletterqueue_topic_name="letters", errors_retry_delay_max_ms=1
        )
        until(lambda: worker.status()[0].records, seconds=60)
    database = sqlite3.connect(tmp_path / "shop.db")
    assert (database.execute("SELECT id FROM orders").fetchall(), records(remote, "letters")) == ([(7,)], [])
    database.close()


def test_credentials_are_sent_but_not_shown(cluster):
    url = cluster.schemas.listen(port=0, users={"alice": "p@ss"}).url
    with streamlog.connect(":memory:", schema_registry_url=url.replace("//", "//alice:p%40ss@")) as remote:
        assert remote.schemas.subjects() == [] and "p%40ss" not in repr(remote.schemas)
    with pytest.raises(errors.ConfigError, match="http://host:8081") as caught:
        streamlog.connect(":memory:", schema_registry_url="alice:secret@registry")
    assert "secret" not in str(caught.value)
