"""Hostile records and names stay text, and editing a record loses nothing."""

from pathlib import Path
from urllib.parse import quote_plus

import streamlog
from tests.schemas.samples import CITY, ID, field, record
from tests.ui.consoles import Client, client_of
from tests.ui.hostile import NAME, VALUES, write_hostile


def test_markup_stays_text_and_pages_stay_small(cluster: streamlog.Cluster, client: Client) -> None:
    write_hostile(cluster)
    client.sample()
    name = quote_plus(NAME)
    urls = [
        "/",
        "/groups",
        "/flow",
        "/letters",
        "/brokers",
        "/schemas",
        f"/jump?q={name}",
        f"/group?name={name}",
    ]
    urls += [f"/schema?subject={name}", f"/flow?node=group:{name}", f"/topics/t.json/messages?q={name}"]
    urls += [f"/topics/t.json/messages?record=0@{offset}" for offset in range(len(VALUES))]
    for url in urls:
        page = client.page(url, "onerror")
        assert "<img" not in page and "<script>" not in page and "hunter2" not in page, url
        assert len(page) < 150_000
        client.json(url)
    assert "<img" not in client.page("/sql?chart=bar&q=SELECT+rowvalue,+1+FROM+%22t.json%22", "onerror")


def test_values_are_distinguished_and_exact(cluster: streamlog.Cluster, client: Client) -> None:
    write_hostile(cluster)
    records = client.json("/topics/t.json/messages?from=oldest")["records"]
    assert [one["format"] for one in records[:7]] == [
        "Text",
        "JSON",
        "Tombstone",
        "Empty",
        "Binary",
        "Binary",
        "Text",
    ]
    assert [cell["text"] for cell in records[10]["fields"].values()] == [
        "18446744073709551617",
        "0.10",
        "1E+999",
    ]

    def value(offset: int) -> dict:
        return client.json(f"/topics/t.json/messages?record=0@{offset}")["record"]["value"]

    assert "not UTF-8" in value(4)["problem"] and value(4)["pieces"][0][1].startswith("0000  ff fe 00")
    assert "schema with id 99" in value(5)["problem"] and "not valid JSON" in value(8)["problem"]
    assert value(13)["is_truncated"]
    download = client.http.get("/topics/t.json/download?record=0@13")
    assert download.data == VALUES[13] and download.headers["Content-Disposition"].startswith("attachment")
    assert [one["offset"] for one in client.json("/topics/t.json/messages?key=0x")["records"]] == [3]
    assert client.http.get("/topics/t.json").location == "/topics/t.json/messages"
    assert client.http.get("/topics/t.json.json").location == "/topics/t.json/messages.json"


def resend(client: Client, topic: str, offset: int) -> None:
    form = client.json(f"/topics/{topic}/produce?record=0@{offset}")["form"]
    (key, key_format), (value, value_format) = form["key"], form["value"]
    fields = {"key": key, "value": value, "headers": form["headers"]}
    sent = {name: text.replace("\n", "\r\n") for name, text in fields.items()}  # as a browser sends them
    client.post(f"/topics/{topic}/produce", key_format=key_format, value_format=value_format, **sent)


def test_sending_an_unedited_record_copies_it(cluster: streamlog.Cluster, client: Client) -> None:
    write_hostile(cluster)
    for offset in range(len(VALUES)):
        resend(client, "t.json", offset)
    records = [(one.key, one.value, one.headers) for one in cluster.topic("t.json")[0].read()]
    assert records[len(VALUES) :] == records[: len(VALUES)]


def test_registered_values_are_edited_as_json(shop: Path) -> None:
    with streamlog.open(shop) as cluster, client_of(cluster, allow_changes=True) as client:
        assert client.json("/topics/payments/produce?record=0@0")["form"]["value"][1] == "schema:0@0"
        resend(client, "payments", 0)
        assert (
            "city"
            in client.post(
                "/topics/payments/produce", 400, value='{"id":1,"city":5}', value_format="schema"
            ).text
        )
        first, second = cluster.topic("payments")[0].read()
        assert first.value == second.value
        assert len(client.json("/topics/payments/messages?q=%22id%22:1")["records"]) == 2


def test_edited_protobuf_record_keeps_its_message(cluster: streamlog.Cluster, client: Client) -> None:
    text = 'syntax = "proto3"; message A { int32 n = 1; } message B { int32 n = 2; }'
    cluster.schemas.register("t-value", text, "PROTOBUF")
    cluster.create_topic("t")
    with cluster.producer() as producer:
        producer.send("t", cluster.schemas.json_encoder("t-value", message="B")('{"n": 5}'))
    client.sample()
    client.page("/topics/t/produce?record=0@0", 'name="value_message" value="B"')
    client.post("/topics/t/produce", value='{"n": 5}', value_format="schema", value_message="B")
    first, second = cluster.topic("t")[0].read()
    assert first.value == second.value


def test_invalid_records_are_not_sent(cluster: streamlog.Cluster, client: Client) -> None:
    cluster.create_topic("t")
    for form in (
        {"value_format": "json"},
        {"value_format": "hex"},
        {"value_format": "null"},
        {"headers": "h"},
    ):
        client.post("/topics/t/produce", 400, value="{x", **form)
    client.post("/topics/t/produce", 400, value="x" * 2_000_000)
    client.post("/topics/t/produce", 404, value="x", partition=1)
    assert cluster.topic("t")[0].high_watermark == 0


def test_registered_record_is_sent_with_its_own_schema(cluster: streamlog.Cluster, client: Client) -> None:
    kinds = [{"type": "record", "name": name, "fields": [field("n", "int")]} for name in ("Credit", "Debit")]
    frame = b"\0" + cluster.schemas.register("t-value", record(ID, field("kind", kinds))).id.to_bytes(
        4, "big"
    )
    cluster.schemas.register("t-value", record(ID, field("kind", kinds), CITY))
    cluster.create_topic("t")
    with cluster.producer() as producer:
        producer.send("t", frame + b"\2\0\2")
        producer.send("t", frame + b"\2\2\2")
        producer.send("t", b"\2\0\2", headers=[("__value_schema_id", frame), ("a", b"b")])
    client.sample()
    for offset in range(3):
        resend(client, "t", offset)
    edited = '{"id": 2, "kind": {"-type": "shop.Credit", "n": 1}}'
    client.post("/topics/t/produce", value=edited, value_format="schema:0@0")
    header = f'["__value_schema_id", "{frame.hex()}"]'
    client.post("/topics/t/produce", value=edited, value_format="schema:0@2", headers=header)
    untagged = '{"id": 2, "kind": {"n": 1}}'
    assert "-type" in client.post("/topics/t/produce", 400, value=untagged, value_format="schema:0@1").text
    client.post("/topics/t/produce", 400, value='{"id": "x"}', value_format="schema:0@0")
    sent = [(one.value, one.headers) for one in cluster.topic("t")[0].read()]
    assert sent[3:] == [*sent[:3], (frame + b"\4\0\2", ()), (b"\4\0\2", sent[2][1][:1])]
    client.page("/topics/t/produce?record=0@1", 'value="schema:0@1" selected')
    tagged = '{"id": 2, "kind": {"-type": "shop.Debit", "n": 1}}'
    client.post("/topics/t/produce", value=tagged, value_format="schema:0@1")
    assert cluster.topic("t")[0].read()[-1].value == frame + b"\4\2\2"


def test_pages_show_the_instant_of_a_time(cluster: streamlog.Cluster, client: Client) -> None:
    cluster.create_topic("t")
    cluster.consumer_group("g", ["t"]).reset_offsets("earliest")
    client.sample()
    for url in (
        "/topics/t/messages?since=",
        "/topics/t/messages?from=time&at=",
        "/group?name=g&to=time&value=",
    ):
        client.page(f"{url}2026-01-05T10:00", "2026-01-05 10:00:00 UTC")
