"""Several clients of one cluster that has the stream `clicks`."""

from types import SimpleNamespace

import pytest

import streamlog
from tests.support.sharing import open_guest

CLICKS = "CREATE STREAM clicks (id STRING KEY, page STRING, ms INT) WITH (partitions=2)"


def open_clients(stack, path, kind):
    owner = stack.enter_context(streamlog.open(path, sync="off", shared=kind == "guests"))
    owner.sql(CLICKS)
    if kind == "guests":
        service, other = [stack.enter_context(open_guest(path)) for _ in "ab"]
    elif kind == "kafka":
        pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
        url = f"kafka://{stack.enter_context(owner.listen()).bootstrap_servers}"
        service, other = [stack.enter_context(streamlog.connect(url, client_id=name)) for name in "ab"]
    else:
        service, other = [stack.enter_context(streamlog.open(path, sync="off")) for _ in "ab"]
    reader = stack.enter_context(streamlog.open(path, mode="r"))
    return SimpleNamespace(owner=owner, service=service, other=other, reader=reader)


def rows(cluster, query):
    return sorted(tuple(row) for row in cluster.sql(query))


def states(cluster):
    return [row.state for row in cluster.sql("SHOW QUERIES")]
