"""On `kafka://`, lookups that wait together share their next request, but never one that is under way."""

import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

from streamlog.client.topics.table_replica import replica_of
from streamlog.errors import AuthorizationError
from tests.support.backend_kinds import cluster_of_kind
from tests.support.waiting import SECONDS_MAX, until


class CountingLock:
    def __init__(self):
        self.arrivals = []
        self._lock = threading.Lock()

    def __enter__(self):
        self.arrivals.append(None)
        self._lock.acquire()

    def __exit__(self, *exception):
        self._lock.release()


@pytest.fixture
def table(tmp_path):
    with cluster_of_kind("kafka", tmp_path) as cluster:
        table = cluster.declare_topic("t", key=str, value=int, table=True, partitions=2)
        table.write(1, key="a")
        yield table


@pytest.mark.parametrize(
    ("error", "failures", "count"),
    [(None, 0, 2), (AuthorizationError("no"), 7, 2), (KeyboardInterrupt(), 1, 3)],
)
def test_waiting_lookups_share_the_next_request(table, error, failures, count):
    requests = replica_of(table._cluster, "t")._requests
    send = requests._request
    responses = []
    proceed = threading.Event()

    def delayed():
        responses.append(send())
        proceed.wait(SECONDS_MAX)
        if error is not None and len(responses) == 2:
            raise error
        return responses[-1]

    requests._request = delayed
    with ThreadPoolExecutor(8) as pool:
        first = pool.submit(table.get, "a")
        until(lambda: responses)
        table.write(2, key="a")
        lock = requests._next.lock = CountingLock()
        later = [pool.submit(table.get, "a") for _ in range(7)]
        until(lambda: len(lock.arrivals) == 7)
        proceed.set()
    assert first.result() in (1, 2)
    assert [lookup.result() for lookup in later if lookup.exception() is None] == [2] * (7 - failures)
    assert len(responses) == count


def test_an_overtaken_response_does_not_rewind_the_copy(table):
    requests = replica_of(table._cluster, "t")._requests
    overtaken = requests.result()
    table.write(2, key="a")
    assert table.get("a") == 2
    with mock.patch.object(requests, "result", return_value=overtaken):
        assert table.get("a") == 2
