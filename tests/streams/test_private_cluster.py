"""An application on `":memory:"` releases its cluster when nothing refers to it any longer."""

import gc

import msgspec
import pytest

from streamlog import Streams, serde
from streamlog.client.cluster import private
from streamlog.client.services.internals import backend_of
from streamlog.errors import ClosedError
from tests.support.waiting import until


class Line(msgspec.Struct):
    text: str


def finished_app(value=None, **options):
    app = Streams(":memory:", "app", **options)
    app.cluster.create_topic("lines", partitions=2)
    with app.cluster.producer() as producer:
        producer.send("lines", b"a")
    lines = app.stream("lines", value="str")
    lines.group_by(str.upper).count("n")
    lines.map(Line).to("out", value=value)
    app.run(stop_at_end=True)
    return app


def release_dropped_clusters():
    """Collect garbage, and wait until the clusters that this has dropped are closed."""
    gc.collect()
    Streams(":memory:", "other").cluster.close()


@pytest.mark.parametrize("options", [{}, {"store": "disk"}, {"value": serde.json_schema(Line)}])
def test_cluster_of_a_dropped_application_is_closed(options):
    app = finished_app(**options)
    assert app.store("n")["A"] == 1
    backend = backend_of(app.cluster)
    del app
    gc.collect()
    until(lambda: backend.closed)


def test_cluster_is_closed_after_a_background_run():
    with finished_app() as app:
        backend = backend_of(app.cluster)
    del app
    release_dropped_clusters()
    assert backend.closed


@pytest.mark.parametrize(
    ("hold", "use"),
    [
        (lambda app: app.cluster, lambda cluster: "lines" in cluster.topics),
        (lambda app: app.store("n"), lambda store: store["A"] == 1),
        (lambda app: app.cluster.topic("lines"), lambda topic: len(topic) == 2),
        (lambda app: app.cluster.producer(), lambda producer: producer.send("lines", b"b").result()),
        (lambda app: app.cluster.consumer(), lambda consumer: consumer.close() is None),
    ],
)
def test_cluster_stays_open_while_it_is_referenced(hold, use):
    app = finished_app()
    held, backend = hold(app), backend_of(app.cluster)
    del app
    release_dropped_clusters()
    assert not backend.closed and use(held)
    del held
    release_dropped_clusters()
    assert backend.closed


def test_cluster_with_a_listener_stays_open():
    cluster = Streams(":memory:", "app").cluster
    with cluster.listen():
        registered = cluster._cluster
        del cluster
        release_dropped_clusters()
        assert not registered.closed
    registered.close()


def test_cluster_can_be_closed_explicitly():
    app = finished_app()
    with app.cluster as cluster:
        assert not cluster.closed
    assert cluster.closed and backend_of(cluster).closed and app.store("n")["A"] == 1
    with pytest.raises(ClosedError):
        cluster.create_topic("more")


def test_dropped_clusters_do_not_wait_for_the_garbage_collector(monkeypatch):
    monkeypatch.setattr(private, "UNCOLLECTED_MAX", 2)
    release_dropped_clusters()
    gc.disable()
    try:
        backends = [backend_of(finished_app().cluster) for _ in range(6)]
    finally:
        gc.enable()
    assert sum(not backend.closed for backend in backends) <= 2
