"""The search sink against a real OpenSearch."""

from collections.abc import Iterator
from typing import Any

import pytest

import streamlog
from streamlog import connectors
from streamlog.errors import ConnectorError
from tests.integration.connectors.opensearch import ask, count, found
from tests.support import waiting


@pytest.fixture
def url(opensearch: str, request: pytest.FixtureRequest) -> str:
    """The URL of an index that does not exist yet."""
    return f"{opensearch}/{request.node.name.lower()}"


@pytest.fixture
def cluster() -> Iterator[Any]:
    with streamlog.open(":memory:") as cluster:
        yield cluster


def send(cluster: Any, *records: tuple[bytes | None, bytes | None]) -> None:
    cluster.create_topic("t", exist_ok=True)
    with cluster.producer() as producer:
        producer.send_many("t", list(records))


def copy(cluster: Any, url: str, sink: dict[str, Any] | None = None, **options: Any) -> Any:
    """Copy the whole topic, even if it was copied before."""
    cluster.consumer_group("connect-s", "t").reset_offsets("earliest")
    with connectors.Worker(cluster) as worker:
        worker.sink("s", connectors.search(url, **(sink or {})), "t", **options)
        worker.run(stop_at_end=True)
        return worker.status()[0]


def test_redelivered_records_are_indexed_once(cluster, url) -> None:
    send(cluster, *[(None, b'{"n":%d}' % number) for number in range(3000)], (None, b"no JSON"))
    for _ in range(2):
        copy(cluster, url)
    assert count(url) == 3001
    types = ask("GET", f"{url}/_mapping")[url.rpartition("/")[2]]["mappings"]["properties"]
    assert types["@timestamp"]["type"] == "date" and types["message"]["type"] == "text"


def test_latest_record_of_a_key_is_its_document(cluster, url) -> None:
    send(cluster, (b"a", b'{"n":1}'), (b"b", b'{"n":2}'), (b"a", b'{"n":3}'), (b"b", None), (b"c", None))
    for _ in range(2):
        copy(cluster, url, {"timestamp": False})
        assert found(url) == [{"_id": "a", "n": 3}]
    # A recreated topic starts again at offset 0.
    cluster.delete_topic("t")
    send(cluster, (b"a", b'{"n":4}'))
    copy(cluster, url, {"timestamp": False})
    assert found(url) == [{"_id": "a", "n": 4}]


def test_tombstone_for_a_missing_index(cluster, url) -> None:
    send(cluster, (b"c", None))
    assert copy(cluster, url).records == 1


def test_one_document_of_the_wrong_type(cluster, url) -> None:
    values = [
        b'{"n":1}',
        b'{"n":"no number"}',
        b'{"n":"\xff"}',
        b'{"n":2}\n{"delete":{"_id":"1"}}',
        b'{"n":3}',
    ]
    send(cluster, *[(None, value) for value in values])
    status = copy(cluster, url, errors_deadletterqueue_topic_name="letters")
    assert (status.records, status.refused) == (5, 2)
    assert [letter.value for letter in cluster.topic("letters")[0].read()] == values[1:3]
    assert [document.get("n") for document in found(url)] == [1, None, 3]


@pytest.mark.parametrize("block", ["read_only", "read_only_allow_delete"])
def test_a_read_only_index(cluster, url, block: str) -> None:
    url = url.replace("[", "-").replace("]", "")
    ask("PUT", url, {"settings": {f"index.blocks.{block}": True}})
    send(cluster, (None, b"x"))
    with connectors.Worker(cluster) as worker:
        worker.sink("s", connectors.search(url), "t", errors_tolerance="all", errors_retry_delay_max_ms=10)
        waiting.until(lambda: worker.status()[0].state == "RETRYING")
        assert "read-only" in worker.status()[0].error
        ask("PUT", f"{url}/_settings", {f"index.blocks.{block}": None})
        worker.run(stop_at_end=True)
    assert count(url) == 1


def test_an_index_for_each_day_and_data_streams(cluster, url) -> None:
    name = url.rpartition("/")[2]
    ask(
        "PUT",
        f"{url.removesuffix(name)}_index_template/{name}",
        {"index_patterns": [f"{name}-stream*"], "data_stream": {}},
    )
    send(cluster, (b"k", b"x"), (None, b"y"))
    copy(cluster, f"{url}-%Y", {"key_ignore": False})
    assert count(f"{url}-*") == 2
    with pytest.raises(ConnectorError, match="only write ops with an op_type of create are allowed"):
        copy(cluster, f"{url}-stream")
    for _ in range(2):
        copy(cluster, f"{url}-stream", {"key_ignore": True, "compression": True})
    assert count(f"{url}-stream") == 2


def test_faults_of_the_setup_reject_no_records(cluster, url) -> None:
    name = url.rpartition("/")[2]
    for number in range(2):
        ask("PUT", f"{url}-{number}", {"aliases": {f"{name}-alias": {}}})
    send(cluster, (None, b"x"))
    for target, reason in [(f"{url}?pipeline=missing", "does not exist"), (f"{url}-alias", "no write index")]:
        with pytest.raises(ConnectorError, match=reason):
            copy(cluster, target, errors_tolerance="all")


@pytest.mark.parametrize(
    ("processor", "good", "bad"),
    [
        ({"dissect": {"field": "m", "pattern": "[%{level}] %{text}"}}, b'"[INFO] a"', b'"a"'),
        ({"kv": {"field": "m", "field_split": " ", "value_split": "="}}, b'"a=1"', b'".=1"'),
        ({"sort": {"field": "m"}}, b"[2,1]", b"[null,1]"),
        ({"json": {"field": "m", "add_to_root": True}}, b'"{}"', b'"{\\"_id\\":5}"'),
    ],
    ids=["dissect", "kv", "sort", "metadata"],
)
def test_default_pipeline_fails_with_status_500(cluster, url, processor, good, bad) -> None:
    server, _, name = url.rpartition("/")
    ask("PUT", f"{server}/_ingest/pipeline/{name}", {"processors": [processor]})
    ask("PUT", url, {"settings": {"default_pipeline": name}})
    send(cluster, *[(None, b'{"m":%b}' % value) for value in (good, bad, good)])
    assert copy(cluster, f"{url}/", errors_tolerance="all").refused == 1
    assert len(found(url)) == 2


def test_pipeline_rejects_only_the_documents_that_fail_it(cluster, url) -> None:
    server, _, name = url.rpartition("/")
    steps = [
        {"convert": {"field": "n", "type": "integer"}},
        {"fail": {"if": "ctx.n == 3", "message": "no 3"}},
    ]
    ask("PUT", f"{server}/_ingest/pipeline/{name}", {"processors": steps})
    send(cluster, *[(None, value) for value in (b'{"n":"1"}', b'{"n":"two"}', b'{"n":3}', b"{}")])
    assert copy(cluster, f"{url}?pipeline={name}", errors_tolerance="all").refused == 3
    assert [document["n"] for document in found(url)] == [1]
