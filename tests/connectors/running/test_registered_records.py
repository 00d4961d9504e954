"""Registered keys and values in the file, Parquet and search sinks."""

import csv
import json
from decimal import Decimal
from uuid import UUID

import pytest

import streamlog
from streamlog import connectors
from streamlog.connectors.settings import endpoints
from streamlog.connectors.settings.kafka_connect import steps_of
from streamlog.errors import ConnectorError
from tests.connectors.databases.helpers import send
from tests.connectors.http_server import serving
from tests.connectors.registered import KEY_VERSIONS, TIMESTAMP, UUID_KEY, encoded
from tests.schemas.samples import decimal, field, record

parquet = pytest.importorskip("pyarrow.parquet")
ONE = str(UUID(int=1))


def copy(cluster, sink, **options) -> None:
    with connectors.Worker(cluster) as worker:
        worker.sink("copy", sink, "t", **options)
        worker.run(stop_at_end=True)


def column(folder, name: str) -> list:
    files = sorted(folder.glob("*.parquet"))
    assert len({parquet.read_schema(file).field(name).type for file in files}) == 1
    return [value for file in files for value in parquet.read_table(file)[name].to_pylist()]


@pytest.mark.parametrize("number", ["1234.123456789012345678", "0.10000000000000001"])
def test_decimals_keep_their_digits_at_any_depth(cluster, tmp_path, number: str) -> None:
    kind = decimal(38, len(number.partition(".")[2]))
    schema = record(field("n", kind), field("all", {"type": "array", "items": kind}))
    send(cluster, "t", (None, encoded(cluster, "t-value", schema, {"n": number, "all": [number]})))
    send(cluster, "t", (None, f'{{"n": {number},\n"all": [{number}]}}'.encode()))
    for sink in (
        connectors.file(tmp_path / "a.csv"),
        connectors.file(tmp_path / "a.jsonl"),
        connectors.parquet(tmp_path),
    ):
        copy(cluster, sink)
    assert (
        list(csv.reader((tmp_path / "a.csv").read_text().splitlines()))[1:] == [[number, f"[{number}]"]] * 2
    )
    assert (tmp_path / "a.jsonl").read_text() == f'{{"n":{number},"all":[{number}]}}\n' * 2
    assert (column(tmp_path, "n"), column(tmp_path, "all")) == ([Decimal(number)] * 2, [f"[{number}]"] * 2)


@pytest.mark.parametrize("first", [decimal(38, 9), decimal(10, 2)])
def test_parquet_decimal_holds_every_value_of_its_schema(cluster, tmp_path, first) -> None:
    values = [(first, "9.5"), (decimal(38, 9), str(10**21)), (first, "0.25")]
    for kind, number in values:
        send(cluster, "t", (None, encoded(cluster, "t-value", record(field("n", kind)), {"n": number})))
        copy(cluster, connectors.parquet(tmp_path))
    assert column(tmp_path, "n") == [Decimal(number) for _, number in values]


def test_parquet_column_has_its_type_while_null_and_becomes_text_with_a_warning(
    cluster, tmp_path, caplog
) -> None:
    send(
        cluster,
        "t",
        (None, encoded(cluster, "t-value", record(field("at", ["null", TIMESTAMP])), {"at": None})),
    )
    copy(cluster, connectors.parquet(tmp_path))
    assert (
        str(parquet.read_schema(next(tmp_path.glob("*.parquet"))).field("at").type) == "timestamp[us, tz=UTC]"
    )
    send(cluster, "t", (None, encoded(cluster, "t-value", record(field("at", "boolean")), {"at": True})))
    copy(cluster, connectors.parquet(tmp_path))
    assert (
        column(tmp_path, "at") == [None, "true"]
        and "'at' of the Parquet files: it has become text" in caplog.text
    )


@pytest.mark.parametrize("is_old", [False, True])
def test_parquet_key_has_one_spelling_unless_the_files_have_others(cluster, tmp_path, is_old: bool) -> None:
    send(cluster, "t", (b"first", {"n": 1}))
    copy(cluster, connectors.parquet(tmp_path))
    for position in (tmp_path / "_positions").iterdir() if is_old else ():
        position.write_text(position.read_text().replace("plain key", "string"))
    send(cluster, "t", (encoded(cluster, "t-key", UUID_KEY, ONE), {"n": 2}))
    copy(cluster, connectors.parquet(tmp_path))
    assert column(tmp_path, "key") == ["first", f'"{ONE}"' if is_old else ONE]


@pytest.mark.parametrize("format", KEY_VERSIONS)
def test_key_in_two_versions_is_one_key(cluster, tmp_path, format: str) -> None:
    old, new, default = KEY_VERSIONS[format]
    keys = [
        (old, {"id": 7}),
        (new, {"id": 7, "region": "us"}),
        (new, {"id": 7, "region": default}),
        (UUID_KEY, ONE),
    ]
    send(cluster, "t", *[(encoded(cluster, "t-key", *key), {"n": n}) for n, key in enumerate(keys)])
    copy(cluster, connectors.parquet(tmp_path))
    assert column(tmp_path, "key") == ['{"id":7}', '{"id":7,"region":"us"}', '{"id":7}', ONE]
    index = {f'"{ONE}"': -1}

    def bulk(request):
        lines, items = map(json.loads, request.body.splitlines()), []
        for line in lines:
            [(verb, action)] = line.items()
            items.append({verb: {"status": 200}})
            if verb == "delete":
                index.pop(action["_id"], None)
            else:
                index[action["_id"]] = next(lines)["n"]
        return 200, {}, json.dumps({"errors": True, "items": items}).encode()

    with serving(bulk) as server, connectors.Worker(cluster) as worker:
        worker.sink("index", connectors.search(f"{server.url}/t"), "t")
        worker.run(stop_at_end=True)
    assert sorted(index.values()) == [1, 2, 3] and index[ONE] == 3


@pytest.mark.parametrize("subject", ["t-value", "other-value"])
def test_unknown_schema_id_is_rejected_if_the_topic_has_a_subject(cluster, tmp_path, subject) -> None:
    cluster.create_topic("t", partitions=2)
    known, key = encoded(cluster, subject, record(field("n", "long")), {"n": 1}), (10**15).to_bytes(8, "big")
    send(cluster, "t", (key, known), (key, b"\0\0\0\0\x63\2"))
    if subject == "t-value":
        with pytest.raises(ConnectorError, match="no schema with the id 99"):
            copy(cluster, connectors.file(tmp_path / "a.jsonl"))
    copy(cluster, connectors.file(tmp_path / "a.jsonl"), errors_deadletterqueue_topic_name="letters")
    assert len((tmp_path / "a.jsonl").read_text().splitlines()) == 2 - (subject == "t-value")


@pytest.mark.parametrize("has_subject", [False, True])
def test_converter_names_the_registry_unless_the_cluster_has_the_subject(
    cluster, tmp_path, has_subject
) -> None:
    with streamlog.open(":memory:other") as other:
        value = encoded(other, "t-value", record(field("remote", "long")), {"remote": 1})
        cluster.schemas.register("t-value" if has_subject else "x-value", record(field("own", "long")))
        send(cluster, "t", (None, value))
        config = {
            "connector.class": "FileStreamSink",
            "file": str(tmp_path / "a.jsonl"),
            "topics": "t",
            "value.converter": "AvroConverter",
            "value.converter.schema.registry.url": other.schemas.listen(port=0).url,
        }
        with connectors.Worker(cluster) as worker:
            endpoints.add(worker, *steps_of("copy", config)[0])
            worker.run(stop_at_end=True)
    assert json.loads((tmp_path / "a.jsonl").read_text()) == {"own" if has_subject else "remote": 1}


def test_key_keeps_its_spelling_after_the_oldest_records_are_deleted(cluster, tmp_path) -> None:
    topic = cluster.create_topic("t", partitions=2)
    for key in (b'{"b":1,"a":2}', b'{"a": 2, "b": 1}'):
        topic[1].delete_records(topic[1].high_watermark)
        send(cluster, "t", (key, {"n": 1}), partition=1)
        copy(cluster, connectors.parquet(tmp_path))
    assert column(tmp_path, "key") == ['{"b":1,"a":2}'] * 2
