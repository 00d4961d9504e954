"""Totals that an earlier release stored under UUIDs continue under the same keys, in the same partitions."""

import json

import pytest

from tests.promises.archives import archives, extract, open_after
from tests.promises.uuid_keys import CUSTOMERS, run_application, send_round

TOTALS = dict(zip(CUSTOMERS, [3, 6, 9, 12], strict=True))
PLAIN, QUOTED = "{}", '"{}"'


@pytest.fixture(params=archives("uuid-keys"), ids=lambda path: path.parent.name)
def cluster(request, tmp_path, monkeypatch):
    extract(request.param, tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(2, sync="off") as cluster:
        send_round(cluster)
        yield cluster


def written_totals(cluster, topic):
    """Return the last total of each key. A key that moved to another partition appears twice."""
    latest = {
        (record.key.decode(), record.partition): json.loads(record.value)["total"]
        for partition in cluster.topic(topic)
        for record in partition.read()
    }
    return sorted((key, total) for (key, _), total in latest.items())


def expected_totals(key_format):
    return [(key_format.format(customer), total) for customer, total in TOTALS.items()]


def test_application_adds_to_the_stored_totals(cluster):
    app = run_application(cluster)
    for name in ("per-key", "per-column", "per-function"):
        assert written_totals(cluster, name) == expected_totals(QUOTED), name
        assert {customer: app.store(name)[customer]["total"] for customer in CUSTOMERS} == TOTALS
        assert len(list(app.store(name).items())) == len(CUSTOMERS)


def test_queries_add_to_the_stored_totals(cluster):
    for name, key_format in [("by_key", QUOTED), ("by_field", PLAIN)]:
        assert sorted(map(tuple, cluster.sql(f"SELECT * FROM {name}"))) == expected_totals(key_format)
        assert written_totals(cluster, name) == expected_totals(key_format)
