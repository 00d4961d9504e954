"""The kind that each backend declares, and what follows from it."""

from contextlib import contextmanager

import pytest

import streamlog
from streamlog.backends.local.kinds import is_broker_cluster, shared_directory_of
from streamlog.client import backend, cluster_core
from streamlog.client.cluster_core import backend_of
from streamlog.client.services.schema_presence import may_have_schemas
from streamlog.errors import UnsupportedOperationError
from tests.support.backend_kinds import cluster_of_kind

PREDICATES = {
    **{name: function for name, function in vars(cluster_core).items() if name.startswith("is_")},
    "is_owner": lambda cluster: cluster.is_owner,
    "is_broker_cluster": lambda cluster: is_broker_cluster(backend_of(cluster)),
    "has_shared_directory": lambda cluster: shared_directory_of(cluster) is not None,
    "may_have_schemas": may_have_schemas,
}
# For each way to open a cluster: its kind, the interface to which code casts that kind, and the true predicates.
OPENINGS = {
    "owner": ("exclusive", backend.WritableBackend, {"is_embedded", "is_owner", "is_broker_cluster"}),
    "host": (
        "shared",
        backend.WritableBackend,
        {"is_embedded", "is_shared", "is_owner", "has_shared_directory"},
    ),
    "guest": ("shared", backend.WritableBackend, {"is_embedded", "is_shared", "has_shared_directory"}),
    "reader": ("reader", backend.ReaderBackend, {"is_reader"}),
    "kafka": ("kafka", backend.RemoteBackend, {"is_remote", "may_have_schemas"}),
}

pytestmark = pytest.mark.exclusive("it opens each kind of cluster itself")


@contextmanager
def opened(way, path):
    if way == "reader":
        streamlog.open(path, sync="off").close()
        opening = streamlog.open(path, mode="r")
    elif way == "host":
        opening = streamlog.open(path, sync="off", shared=True)
    else:
        opening = cluster_of_kind(way, path)
    with opening as cluster:
        yield cluster


def missing(interface, implementation):
    return [name for name in dir(interface) if name[0] != "_" and not hasattr(implementation, name)]


@pytest.mark.parametrize("way", OPENINGS)
def test_predicates_follow_from_the_kind(way, tmp_path):
    kind, interface, true = OPENINGS[way]
    with opened(way, tmp_path / "data") as cluster:
        assert backend_of(cluster).kind == kind
        assert {name for name, predicate in PREDICATES.items() if predicate(cluster)} == true
        assert missing(interface, backend_of(cluster)) == []


def test_kafka_is_not_taken_for_a_directory_without_an_owner(tmp_path):
    with (
        opened("kafka", tmp_path / "data") as cluster,
        pytest.raises(UnsupportedOperationError, match="a Kafka broker does not report them"),
    ):
        cluster.events()


@pytest.mark.parametrize("way", ["owner", "guest", "kafka"])
def test_dead_letter_topic_is_created_again_right_after_its_deletion(way, tmp_path):
    def fail(record):
        if record.value == 1:
            cluster.delete_topic("dead")
        raise ValueError("no currency")

    with opened(way, tmp_path / "data") as cluster:
        orders = cluster.declare_topic("orders", key=str, value=int, partitions=2)
        for value in 0, 1:
            orders.write(value, key="alice")
        cluster.consumer_group("billing", [orders]).run(fail, dead_letters="dead", stop_at_end=True)
        assert [record.value for record in cluster.topic("dead").read()] == [b"1"]
