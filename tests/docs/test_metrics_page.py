"""Check that docs/metrics.md lists exactly the metrics and attributes that the code reports."""

import re
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

import streamlog
from streamlog.metrics import Histogram, Meter, Timer, parse_name
from tests.wire.wire_client import WireClient, batch, fetch, produce

PAGE = Path(__file__).resolve().parent.parent.parent / "docs" / "metrics.md"
KINDS = {
    "meter": frozenset(Meter(0).read(0)),
    "histogram": frozenset(Histogram().read(0)),
    "timer": frozenset(Timer(0).read(0)),
    "gauge": frozenset({"Value"}),
}
OPEN_TAGS = {
    "group",
    "outcome",
    "topic",
    "partition",
    "request",
    "error",
    "client-id",
    "broker",
    "clientId",
    "user",
    "thread-id",
}  # tags whose values vary at run time
ROW = re.compile(r"^\| (`[^|]+`) \| ([^|]+) \| [^|]+ \|$", re.MULTILINE)
NAME = re.compile(r"`([^`\[]+)(?:\[([^`]+)\])?`")


def shape(name: str) -> str:
    """Return an MBean name without the values of the tags in OPEN_TAGS."""
    domain, properties = parse_name(name)
    return (
        domain
        + ":"
        + ",".join(key if key in OPEN_TAGS else f"{key}={value}" for key, value in sorted(properties))
    )


def on_page() -> dict[str, set[str]]:
    found: dict[str, set[str]] = {}
    for names, kind in ROW.findall(PAGE.read_text(encoding="utf-8")):
        attributes = KINDS[kind] if kind in KINDS else set(re.findall(r"`([^`]+)`", kind))
        assert attributes, f"{names}: unknown metric type {kind}"
        for name, optional_tag in NAME.findall(names):
            for variant in (name, name + optional_tag):
                found.setdefault(shape(variant), set()).update(attributes)
    return found


def in_code(metrics: Mapping[str, Mapping[str, float]]) -> dict[str, set[str]]:
    found: dict[str, set[str]] = {}
    for name, attributes in metrics.items():
        found.setdefault(shape(name), set()).update(attributes)
    return found


def test_the_page_names_every_metric_and_no_other() -> None:
    with streamlog.open(":memory:", brokers=2, sync="off") as cluster:
        cluster.create_topic("orders", partitions=2, replication_factor=2)
        cluster.share_group("mailers", ["orders"]).run(print, stop_at_end=True)
        with (
            cluster.producer() as producer,
            cluster.consumer_group("g", ["orders"]).consumer(stop_at_end=True) as consumer,
            ExitStack() as stack,
        ):
            producer.send_many("orders", [(b"k", b"v")] * 10)
            producer.flush()
            assert len(list(consumer)) == 10
            quotas = dict.fromkeys(("producer_byte_rate", "consumer_byte_rate", "request_percentage"), 1e9)
            cluster.alter_client_quotas(quotas, user="", client_id="")
            with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
                client.call("Metadata", 12, topics=None)
                produce(client, "orders", batch(b"x"))
                fetch(client, "orders", 0)
                app = streamlog.Streams(cluster, "shop")
                app.stream("orders")
                stack.enter_context(app)
                code = in_code(cluster.metrics())
                page = on_page()
    assert sorted(code) == sorted(page)
    assert {name: sorted(code[name]) for name in code} == {name: sorted(page[name]) for name in page}
