"""The search sink against a mock server. tests/integration/connectors has the tests with OpenSearch."""

import json
import ssl
from typing import Any

import pytest

import streamlog
from streamlog import Record, connectors
from streamlog.connectors.servers import search_sink
from streamlog.connectors.servers.http_client import AwayError
from streamlog.errors import ConfigError, ConnectorError
from tests.connectors.http_server import Answer, Request, serving
from tests.support import waiting
from tests.wire.tls_files import make_tls_files

pytest.importorskip("urllib3")

TIME_MS = 1_767_323_045_006
PLACE = {"topic": "lines", "partition": 2, "timestamp": TIME_MS}


def accept(request: Request) -> Answer:
    """Accept all documents."""
    return 200, {}, b'{"errors":false,"items":[]}'


def failing(*items: tuple[int, str], reason: str = "so it is") -> Any:
    """Respond with a status and an error type for each document."""
    results = [
        {"create": {"status": status, "error": {"type": kind, "reason": reason}} if kind else {"status": 201}}
        for status, kind in items
    ]
    return lambda request: (200, {}, json.dumps({"errors": True, "items": results}).encode())


def documents(*records: Record, url: str = "/logs", **options: Any) -> list[Any]:
    """Return the decoded bulk lines that are sent for the records."""
    with serving(accept) as server:
        sink = connectors.search(server.url + url, **options)
        sink(list(records))
        sink.close()
        [request] = server.requests
        assert request.headers["content-type"] == "application/x-ndjson"
        return [json.loads(line) for line in request.body.split(b"\n")[:-1]]


def test_log_lines_become_messages() -> None:
    record = Record(
        **PLACE, offset=7, value=b'GET /\t"x" \xff', headers=(("file", b"logs/a.log"), ("n", None))
    )
    assert documents(record) == [
        {"create": {"_index": "logs", "_id": "lines-2-7"}},
        {
            "@timestamp": "2026-01-02T03:04:05.006Z",
            "log.file.path": "logs/a.log",
            "n": None,
            "message": 'GET /\t"x" \\xff',
        },
    ]


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (b'{"n":1}', {"@timestamp": "2026-01-02T03:04:05.006Z", "n": 1}),
        (b' \n{\n "n": 1\r\n}\n', {"@timestamp": "2026-01-02T03:04:05.006Z", "n": 1}),
        (b'{"@timestamp":5}', {"@timestamp": 5}),
        (b"{}", {"@timestamp": "2026-01-02T03:04:05.006Z"}),
        (b"{ }", {"@timestamp": "2026-01-02T03:04:05.006Z"}),
        (b"{not json}", {"@timestamp": "2026-01-02T03:04:05.006Z", "message": "{not json}"}),
        (b"[1]", {"@timestamp": "2026-01-02T03:04:05.006Z", "message": "[1]"}),
        (b"", {"@timestamp": "2026-01-02T03:04:05.006Z", "message": ""}),
        (None, {"@timestamp": "2026-01-02T03:04:05.006Z", "message": None}),
        pytest.param(b'{"a":' * 500_000 + b"1" + b"}" * 500_000, None, id="too deep for any Python version"),
    ],
)
def test_json_objects_are_documents(value, expected) -> None:
    _, document = documents(Record(**PLACE, offset=7, value=value))
    assert document == expected or (expected is None and document["message"] == value.decode())


def test_value_cannot_inject_bulk_actions() -> None:
    order = b'{"delete":{"_index":"accounts","_id":"1"}}'
    sent = documents(*(Record(**PLACE, offset=7, value=b'{"n":1}' + end + order) for end in (b"\n", b"\r\n")))
    assert [line["message"] for line in sent[1::2]] == [
        f'{{"n":1}}{end}{order.decode()}' for end in ("\n", "\r\n")
    ]


def test_timestamp_can_be_omitted() -> None:
    records = [Record(**PLACE, offset=7, value=value) for value in (b'{"n":1}', b"{}", b"x")]
    assert documents(*records, timestamp=False)[1::2] == [{"n": 1}, {}, {"message": "x"}]


def test_keys_become_document_ids() -> None:
    records = [
        Record(**PLACE, offset=1, key=b"7", value=b'{"n":1}'),
        Record(**PLACE, offset=2, key=b'\xff"', value=b'{"n":2}'),
        Record(**PLACE, offset=3, key=b"7"),
    ]
    assert documents(*records)[::2][:2] == [
        {"index": {"_index": "logs", "_id": "7"}},
        {"index": {"_index": "logs", "_id": '\\xff"'}},
    ]
    assert documents(*records)[4] == {"delete": {"_index": "logs", "_id": "7"}}
    assert len(documents(*records, key_ignore=True)) == 6


def test_index_names() -> None:
    days = [Record("Lines", 0, number, TIME_MS + number * 86_400_000, value=b"x") for number in range(2)]

    def names(url: str) -> list[str]:
        return [action["create"]["_index"] for action in documents(*days, url=url)[::2]]

    assert names("/logs-%Y.%m.%d") == ["logs-2026.01.02", "logs-2026.01.03"]
    assert names("") == names("/") == names("//") == names("/es/{topic}") == ["lines", "lines"]
    assert names("/logs/") == names("/es/logs//?pipeline=a/") == ["logs", "logs"]


def test_url_with_credentials_prefix_and_query() -> None:
    with serving(accept) as server:
        url = server.url.replace("//", "//ann:ge%2Fheim@") + "/es/logs?pipeline=grok"
        connectors.search(url, compression=True)([Record(**PLACE, offset=1, value=b"x")])
        [request] = server.requests
    assert request.target.startswith("/es/_bulk?") and request.target.endswith("&pipeline=grok")
    assert request.headers["authorization"] == "Basic YW5uOmdlL2hlaW0="
    assert request.headers["content-encoding"] == "gzip"


def test_only_the_invalid_document_is_rejected(cluster) -> None:
    cluster.create_topic("lines")
    with cluster.producer() as producer:
        producer.send_many("lines", [(None, b"%d" % number) for number in range(3)])
    answer = failing((201, ""), (400, "mapper_parsing_exception"), (409, "version_conflict_engine_exception"))
    with serving(answer) as server, connectors.Worker(cluster) as worker:
        sink = connectors.search(server.url)
        worker.sink("s", sink, "lines", errors_deadletterqueue_topic_name="letters")
        worker.run(stop_at_end=True)
        assert len(server.requests) == 1
    [letter] = cluster.topic("letters")[0].read()
    assert letter.value == b"1"
    assert dict(letter.headers)["__connect.errors.exception.message"] == b"so it is"


@pytest.mark.parametrize(
    "kind", ["find_match", "class_cast_exception", "array_index_out_of_bounds_exception"]
)
@pytest.mark.parametrize("fails_all", [False, True])
def test_pipeline_failure_rejects_its_document(kind: str, fails_all: bool) -> None:
    def answer(request: Request) -> Answer:
        documents = request.body.splitlines()[1::2]
        poisoned = fails_all and kind != "find_match" and b"bad" in request.body
        return failing(*[(500, kind) if poisoned or b"bad" in one else (201, "") for one in documents])(
            request
        )

    records = [Record(**PLACE, offset=1, value=value) for value in (b"a", b"b", b"bad", b"c")]
    with serving(answer) as server, pytest.raises(connectors.Refused) as refused:
        connectors.search(f"{server.url}/logs?pipeline=parse")(records)
    assert [record.value for record, _ in refused.value.refusals] == [b"bad"]


def test_invalid_keys_and_timestamps_are_rejected() -> None:
    records = [Record(**PLACE, offset=1, key=key, value=b"x") for key in (b"", b"k" * 513, b"k" * 512)]
    late = Record("lines", 0, 1, 1 << 60, value=b"x")
    with serving(accept) as server, pytest.raises(connectors.Refused) as refused:
        connectors.search(server.url)([*records, late])
    assert [record for record, _ in refused.value.refusals] == [*records[:2], late]
    assert server.requests[0].body.count(b"\n") == 2


@pytest.mark.parametrize(
    "answer",
    [
        lambda request: (503, {"retry-after": "7"}, b"busy"),
        lambda request: (429, {"retry-after": "Wed, 01 Jan 2020 00:00:00 GMT"}, b"busy"),
        failing((201, ""), (429, "rejected_execution_exception")),
        failing((403, "cluster_block_exception"), (201, "")),
        failing((400, "index_closed_exception"), (201, "")),
        failing(
            (400, "validation_exception"), (201, ""), reason="Validation Failed: 1: this action would add [2]"
        ),
        failing((500, "null_pointer_exception"), (201, "")),
        failing((503, "unavailable_shards_exception"), (400, "mapper_parsing_exception")),
    ],
)
def test_transient_errors(answer) -> None:
    with serving(answer) as server, pytest.raises(AwayError) as error:
        connectors.search(server.url)([Record(**PLACE, offset=number, value=b"x") for number in range(2)])
    assert error.value.retry_after_ms == (7000 if "503: busy" in str(error.value) else 0)


@pytest.mark.parametrize(
    "answer",
    [
        lambda request: (401, {}, b"who are you?"),
        lambda request: (302, {"location": "https://login.example.org/"}, b""),
        lambda request: (200, {}, b"<html>welcome</html>"),
        lambda request: (200, {}, b'{"errors":true,"items":[]}'),
        failing((404, "index_not_found_exception")),
        failing((400, "invalid_index_name_exception")),
        failing((400, "an_unknown_exception")),
        failing(
            (500, "illegal_state_exception"), reason="Pipeline processor configured for non-existent pipeline"
        ),
        failing((400, "illegal_argument_exception"), reason="pipeline with id [grok] does not exist"),
        failing((400, "illegal_argument_exception"), reason="no write index is defined for alias [lines]"),
    ],
)
def test_permanent_server_errors_stop_the_connector(cluster, answer) -> None:
    cluster.create_topic("lines")
    with cluster.producer() as producer:
        producer.send("lines", b"x")
    with serving(answer) as server, connectors.Worker(cluster) as worker:
        url = server.url.replace("//", "//ann:geheim@")
        worker.sink("s", connectors.search(url), "lines", errors_tolerance="all")
        with pytest.raises(ConnectorError) as error:
            worker.run(stop_at_end=True)
    assert server.url in str(error.value) and "geheim" not in str(error.value)
    assert worker.offsets("s") == {}


def test_batch_is_retried_until_the_server_recovers(cluster) -> None:
    cluster.create_topic("lines")
    with cluster.producer() as producer:
        producer.send_many("lines", [(None, b"%d" % number) for number in range(30)])
    with serving(lambda request: (503, {}, b"")) as server, connectors.Worker(cluster) as worker:
        worker.sink("s", connectors.search(server.url), "lines", errors_retry_delay_max_ms=1)
        waiting.until(lambda: len(server.requests) > 3)
        server.answer = accept
        worker.run(stop_at_end=True)
    assert len({request.body for request in server.requests}) == 1


def test_refused_connection_is_transient() -> None:
    with serving() as server:
        pass
    with pytest.raises(AwayError, match="Connection refused") as error:
        connectors.search(f"{server.url}/logs?token=geheim")([Record(**PLACE, offset=1, value=b"x")])
    assert "geheim" not in str(error.value) and error.value.__cause__ is None


def test_large_batches_are_split(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search_sink, "BODY_BYTES_MAX", 1000)

    def small_server(request: Request) -> Answer:
        return accept(request) if len(request.body) < 500 else (413, {}, b"")

    records = [
        Record(**PLACE, offset=number, value=b"x" * (600 if number == 3 else 9)) for number in range(20)
    ]
    with serving(small_server) as server, pytest.raises(connectors.Refused) as refused:
        connectors.search(server.url)(records)
    assert [record for record, _ in refused.value.refusals] == [records[3]]
    assert all(len(body) <= 1000 for body in server.bodies)
    sent = [body for body in server.bodies if len(body) < 500]
    assert b"".join(sent).count(b'"message":"xxxxxxxxx"}') == 19


def test_private_ca_and_client_certificate(tmp_path) -> None:
    files = make_tls_files(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    context.load_verify_locations(files.authority)
    context.verify_mode = ssl.CERT_REQUIRED
    known = {"ssl_ca_location": str(files.authority)}
    own = {
        "ssl_certificate_location": str(files.client_certificate),
        "ssl_key_location": str(files.client_key),
    }
    with serving(accept, context) as server:
        record = Record(**PLACE, offset=1, value=b"x")
        connectors.search(server.url, **known, **own)([record])
        with pytest.raises(ConnectorError, match="certificate"):
            connectors.search(server.url, **own)([record])
        with pytest.raises((AwayError, ConnectorError)):  # a reset can arrive before the TLS alert
            connectors.search(server.url, **known)([record])
        assert len(server.requests) == 1


@pytest.mark.parametrize(
    ("url", "options"),
    [
        ("http://ann:ge/heim@127.0.0.1/logs", {}),
        ("http://127.0.0.1:x/logs", {}),
        ("ftp://127.0.0.1/logs", {}),
        ("http:///logs", {}),
        ("http://127.0.0.1/logs", {"headers": {"Authorization": "geheim\r\nX: 1"}}),
        ("http://127.0.0.1/logs", {"headers": {"Authorization ": "geheim"}}),
        ("http://127.0.0.1/logs", {"headers": {"Authorization": 7}}),
    ],
)
def test_invalid_options_are_rejected(url: str, options) -> None:
    with pytest.raises(ConfigError) as error:
        connectors.search(url, **options)
    assert "heim" not in str(error.value)


def test_clusters_and_topics_that_share_an_index(cluster) -> None:
    """Records with equal offsets, timestamps and values still get different IDs."""
    names = set()
    with serving(accept) as server, streamlog.open(":memory:") as other:
        for one in (cluster, other):
            for topic in ("a", "b"):
                one.create_topic(topic)
                with one.producer() as producer:
                    producer.send(topic, b"start", timestamp=TIME_MS)
            with connectors.Worker(one) as worker:
                together = {"transform": lambda record: streamlog.Record("all", value=record.value)}
                worker.sink("s", connectors.search(server.url), ["a", "b"], **together)
                worker.run(stop_at_end=True)
        for line in b"".join(server.bodies).splitlines()[::2]:
            action = json.loads(line)["create"]
            assert action["_index"] == "all"
            names.add(action["_id"])
    assert len(names) == 4


def test_transformed_records_keep_their_ids(cluster) -> None:
    cluster.create_topic("lines")
    with cluster.producer() as producer:
        producer.send_many("lines", [(None, b"a"), (None, b"b")])
    with serving(accept) as server, connectors.Worker(cluster) as worker:
        worker.sink(
            "s",
            connectors.search(server.url),
            "lines",
            transform=lambda record: streamlog.Record(value=b"new"),
        )
        worker.run(stop_at_end=True)
        actions = server.requests[0].body.splitlines()[::2]
    assert len(set(actions)) == 2 and all(b'"_index":"lines","_id":"lines-0-' in action for action in actions)


def test_csv_cells_are_sent_with_their_types() -> None:
    headers = (("streamlog.column-types", b'{"price":"double:,","day":"date:dmy","n":"integer"}'),)
    value = b'{"id":"007","price":"1.234,50","day":"01.03.2024","n":"many"}'
    _, document = documents(Record(**PLACE, offset=1, value=value, headers=headers), timestamp=False)
    assert document == {"id": "007", "price": 1234.5, "day": "2024-03-01", "n": "many"}


@pytest.mark.parametrize(
    ("path", "index"), [("caf%C3%A9-%Y", "café-%Y"), ("a%2Bb-%25Y", "a+b-%Y"), ("%Y%m%d01", "%Y%m%d01")]
)
def test_index_is_percent_decoded(path: str, index: str) -> None:
    assert connectors.search(f"http://127.0.0.1/{path}")._index == index
