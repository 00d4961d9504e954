"""A console without a server for quick tests, and a small cluster that has something for every view."""

import json
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import streamlog
from streamlog import Streams, col, connectors, serde
from streamlog.ui.server import create_application
from streamlog.ui.site import Site
from tests.support.waiting import SECONDS_MAX, until

MODES = ("owner", "idle", "exclusive", "shared", "kafka")
MARKUP = "<img src=x onerror=alert(1)></textarea></pre><script>alert(2)</script>'\"&amp;{{7*7}}"
FIELDS = [{"name": "id", "type": "long"}, {"name": "city", "type": "string", "default": "Oulu"}]
VIEWS = {
    "/": "Busiest topics",
    "/flow": "checkout",
    "/flow?node=application:checkout": "big-orders",
    "/flow?node=application:checkout&steps=1": "filter",
    "/topics": "payments",
    "/topics/orders/messages": "9007199254740993",
    "/topics/orders/messages?record=0@0&view=hex": "7b 22",
    "/topics/orders/messages?q=WHERE+total+>+27": "2 matches",
    "/topics/payments/messages?record=0@0": "Turku",
    "/topics/orders/partitions": "orders-1",
    "/topics/orders/readers": "billing",
    "/topics/payments/schema": "payments-value",
    "/topics/orders/options": "retention.ms",
    "/topics/orders/produce": "Produce a record",
    "/sql": "Query any topic",
    "/sql?q=SELECT+SUM(total)+AS+euros+FROM+orders&chart=bar": "435",
    "/schemas": "payments-value",
    "/schema?subject=payments-value": "Changes since version 1",
    "/groups": "billing",
    "/group?name=billing&to=earliest": "Preview of the reset",
    "/queues": "Job queues",
    "/connectors": "archive",
    "/letters": "too cheap",
    "/brokers": "Broker 0",
    "/metrics": "Metrics",
    "/jump?q=order": "big-orders",
}
"""A path of each view, and text that its page has for the cluster that `populate` creates."""


def avro(fields: list[dict[str, Any]]) -> str:
    return json.dumps({"type": "record", "name": "Payment", "fields": fields})


def populate(cluster: streamlog.Cluster) -> None:
    cluster.create_topic("orders", partitions=2)
    cluster.create_topic("payments")
    with cluster.producer(key_serializer="str", value_serializer="json") as producer:
        for number in range(30):
            producer.send(
                "orders", {"id": 2**53 + 1, "total": number}, key=f"c{number}", partition=number % 2
            )
    cluster.schemas.register("payments-value", avro(FIELDS[:1]))
    with cluster.producer(value_serializer=serde.avro(avro(FIELDS))) as producer:
        producer.send("payments", {"id": 1, "city": "Turku"})

    def bill(record: streamlog.Record) -> None:
        if json.loads(record.value)["total"] < 3:
            raise ValueError(f"order {record.offset} is too cheap")

    cluster.consumer_group("billing", ["orders"]).run(bill, dead_letters="orders-dead", stop_at_end=True)
    app = Streams(cluster, "checkout")
    app.stream("orders", value="json").filter(col.total > 20).to("big-orders")
    app.run(stop_at_end=True)
    with connectors.Worker(cluster) as worker:
        worker.sink("archive", lambda records: None, "orders")
        worker.run(stop_at_end=True)


@contextmanager
def opened(mode: str, path: Path) -> Iterator[tuple[streamlog.Cluster, str]]:
    """Yield an existing directory as a console sees it in one of `MODES`, and its location."""
    with ExitStack() as stack:
        if mode != "idle":
            cluster = stack.enter_context(streamlog.open(path, sync="off", shared=mode == "shared"))
        if mode == "kafka":
            url = "kafka://" + stack.enter_context(cluster.listen()).bootstrap_servers
            yield stack.enter_context(streamlog.connect(url)), url
        else:
            yield (
                cluster if mode == "owner" else stack.enter_context(streamlog.open(path, mode="r")),
                str(path),
            )


class Client:
    """Requests pages as a browser with the token would."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.application = create_application(site)
        self.http = self.application.test_client()
        self.http.get(f"/sql?token={site.token}")

    def sample(self) -> None:
        self.site.sampler.refresh(*self.site.sampler.probes, timeout_ms=int(SECONDS_MAX * 1000))

    def json(self, url: str) -> Any:
        """Return a page's data once its search or pull query has finished."""
        path, _, query = url.partition("?")
        found: list[Any] = []

        def has_finished() -> bool:
            response = self.http.get(f"{path}.json?{query}")
            assert response.status_code == 200, response.text
            found.append(json.loads(response.text))
            job = found[-1].get("search") or found[-1].get("result")
            return not job or not job["is_running"] or bool(job.get("is_live")) or "follow=1" in query

        until(has_finished)
        return found[-1]

    def page(self, url: str, text: str = "") -> str:
        """Return a page once it contains the text, polling as the script does."""
        pages, deadline = [self.http.get(url)], time.monotonic() + SECONDS_MAX

        def has_text() -> bool:
            assert pages[-1].status_code == 200, pages[-1].text
            polled = pages[-1].text.partition('data-poll="')[2].partition('"')[0].replace("&amp;", "&")
            if text not in pages[-1].text:
                assert polled and time.monotonic() < deadline, (url, pages[-1].text)
                pages[:] = [self.http.get(polled.replace("&#39;", "'"), headers={"X-Console": "poll"})]
            return text in pages[-1].text

        until(has_text, lambda: pages[-1].text)
        return pages[-1].text

    def post(self, url: str, status: int = 303, **form: Any) -> Any:
        response = self.http.post(url, data={"form_token": self.site.form_token, **form})
        assert response.status_code == status, response.text
        return response


@contextmanager
def client_of(cluster: streamlog.Cluster, location: str = ":memory:", **permissions: Any) -> Iterator[Client]:
    site = Site(cluster, location, **permissions)
    try:
        client = Client(site)
        client.sample()
        yield client
    finally:
        site.close()
