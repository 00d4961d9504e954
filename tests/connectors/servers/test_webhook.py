"""The webhook sink."""

from typing import Any

import pytest

from streamlog import Record, connectors
from streamlog.connectors.servers import webhook_sink
from streamlog.connectors.servers.http_client import AwayError
from streamlog.errors import ConfigError, ConnectorError
from tests.connectors.http_server import Answer, Request, fine, serving
from tests.support import waiting

pytest.importorskip("urllib3")


def send(cluster: Any, *values: bytes | None) -> None:
    cluster.create_topic("t")
    with cluster.producer() as producer:
        producer.send_many("t", [(b"k", value) for value in values])


def copy(cluster: Any, url: str, sink: dict[str, Any] | None = None, **options: Any) -> Any:
    with connectors.Worker(cluster) as worker:
        worker.sink("s", connectors.webhook(url, **(sink or {})), "t", **options)
        worker.run(stop_at_end=True)
        return worker.status()[0]


def test_each_record_is_a_request(cluster) -> None:
    send(cluster, b'{"n": 1}', b'a "b"', None)
    with serving() as server:
        copy(cluster, f"webhook+{server.url}/hook?a=1", {"headers": {"X-From": "us"}})
    assert server.bodies == [b'{"n": 1}', b'"a \\"b\\""', b"null"]
    assert {(one.method, one.target, one.headers["x-from"]) for one in server.requests} == {
        ("POST", "/hook?a=1", "us")
    }
    assert {one.headers["content-type"] for one in server.requests} == {"application/json"}
    assert len({one.headers["idempotency-key"] for one in server.requests}) == 3


def test_batches(cluster) -> None:
    send(cluster, *[b"%d" % number for number in range(5)])
    with serving() as server:
        copy(cluster, server.url, {"batch": 2, "method": "PUT"})
        assert server.bodies == [b"[0,1]", b"[2,3]", b"[4]"]
        server.requests.clear()
        connectors.webhook(server.url, batch=9, format="raw", compression=True)(
            [Record(value=b"\x00"), Record(value=b"b")]
        )
        [request] = server.requests
    assert request.body == b"\x00\nb" and request.headers["content-type"] == "application/octet-stream"


def test_retry_repeats_only_the_failed_request(cluster) -> None:
    send(cluster, b"1", b"2", b"3", b"4")

    def now_and_then(request: Request) -> Answer:
        return (429, {"retry-after": "0"}, b"") if len(server.requests) == 3 else (204, {}, b"")

    with serving(now_and_then) as server:
        copy(cluster, server.url, errors_retry_delay_max_ms=1)
    assert server.bodies == [b"1", b"2", b"3", b"3", b"4"]
    keys = [request.headers["idempotency-key"] for request in server.requests]
    assert keys[2] == keys[3] and len(set(keys)) == 4


def test_retry_after(cluster) -> None:
    send(cluster, b"1")
    with serving(lambda request: (503, {"retry-after": "3600"}, b"")) as server:
        with connectors.Worker(cluster) as worker:
            worker.sink("s", connectors.webhook(server.url), "t", errors_retry_delay_max_ms=1)
            waiting.until(lambda: worker.status()[0].state == "RETRYING")
            server.answer = fine
            worker.stop("s")  # interrupts the wait
        assert len(server.requests) == 1


@pytest.mark.parametrize("batch", [1, 8])
def test_only_the_invalid_record_is_rejected(cluster, batch: int) -> None:
    send(cluster, *[b"%d" % number for number in range(8)])

    def strict(request: Request) -> Answer:
        return (422, {}, b"we take no 5") if b"5" in request.body else (200, {}, b"")

    with serving(strict) as server:
        status = copy(cluster, server.url, {"batch": batch}, errors_deadletterqueue_topic_name="letters")
    assert (status.records, status.refused) == (8, 1)
    [letter] = cluster.topic("letters")[0].read()
    assert letter.value == b"5"
    assert dict(letter.headers)["__connect.errors.exception.message"].endswith(
        b"responded with 422: we take no 5"
    )
    taken = b",".join(body.strip(b"[]") for body in server.bodies if b"5" not in body)
    assert sorted(taken.split(b",")) == [b"%d" % number for number in range(8) if number != 5]


@pytest.mark.parametrize(
    "answer",
    [
        lambda request: (404, {}, b"there is no /services/T0/geheim here"),
        lambda request: (307, {"location": "http://elsewhere.example.org/services/T0/geheim"}, b""),
        lambda request: (302, {"location": "/services/T0/geheim/"}, b""),
    ],
)
def test_errors_omit_the_path(cluster, answer) -> None:
    send(cluster, b"1")
    with serving(answer) as server, pytest.raises(ConnectorError) as error:
        copy(cluster, f"{server.url}/services/T0/geheim", errors_tolerance="all")
    assert server.url in str(error.value) and "geheim" not in str(error.value)
    assert len(server.requests) == 1


def test_invalid_options_are_rejected() -> None:
    for options in ({"batch": 0}, {"batch": True}, {"format": "xml"}, {"method": "GET"}):
        with pytest.raises(ConfigError, match="allowed: "):
            connectors.webhook("http://127.0.0.1:1/", **options)
    with pytest.raises(ConfigError) as error:
        connectors.webhook("https://hooks.example.org:x/services/T0/geheim")
    assert "hooks.example.org" in str(error.value) and "geheim" not in str(error.value)


def numbered(count: int) -> list[Record]:
    return [Record("t", 0, offset, value=b"%d" % offset) for offset in range(count)]


def scripted(*statuses: int) -> Any:
    """Respond with these statuses in order, and then with 200."""
    remaining = iter(statuses)
    return lambda request: (next(remaining, 200), {}, b"")


@pytest.mark.parametrize("status", [500, 501, 507, 522, 599])
def test_server_errors_are_retried_and_never_reject_a_record(cluster, status: int) -> None:
    send(cluster, b"1")
    with serving(scripted(status)) as server:
        assert copy(cluster, server.url, errors_tolerance="all", errors_retry_delay_max_ms=1).refused == 0
    assert server.bodies == [b"1", b"1"]


def test_batch_is_retried_unchanged_although_more_records_have_arrived(cluster) -> None:
    send(cluster, b"1", b"2")

    def answer(request: Request) -> Answer:
        if len(server.requests) > 1:
            return fine(request)
        with cluster.producer() as producer:
            producer.send("t", b"3")
        return 504, {}, b""

    with serving(answer) as server:
        copy(cluster, server.url, {"batch": 100}, errors_retry_delay_max_ms=1)
    assert server.bodies == [b"[1,2]", b"[1,2]", b"[3]"]
    keys = [request.headers["idempotency-key"] for request in server.requests]
    assert keys[0] == keys[1] != keys[2]


def test_retry_resumes_an_interrupted_bisection() -> None:
    with serving(scripted(422, 200, 503, 422, 422)) as server:
        sink = connectors.webhook(server.url, batch=4)
        with pytest.raises(AwayError):
            sink(numbered(4))
        with pytest.raises(connectors.Refused) as refused:
            sink(numbered(4))
    assert server.bodies == [b"[0,1,2,3]", b"[0,1]", b"[2,3]", b"[2,3]", b"[2]", b"[3]"]
    assert [record.offset for record, _ in refused.value.refusals] == [2]


def test_conflict_with_an_unanswered_request_is_retried_a_limited_number_of_times() -> None:
    with serving(scripted(504, *[409] * 100)) as server:
        sink = connectors.webhook(server.url)
        for _ in range(1 + webhook_sink.CONFLICT_RETRIES_MAX):
            with pytest.raises(AwayError):
                sink(numbered(1))
        for _ in range(2):  # the second time, the conflict is the response to a first attempt
            with pytest.raises(connectors.Refused):
                sink(numbered(1))


def test_rejection_with_retry_after_is_transient() -> None:
    with serving(lambda request: (413, {"retry-after": "2"}, b"")) as server, pytest.raises(AwayError):
        connectors.webhook(server.url)(numbered(1))
