"""What a source connector does for its source: handles, topics, names and the end of a run."""

from contextlib import closing, nullcontext
from dataclasses import dataclass
from decimal import Decimal

import pytest

import streamlog
from streamlog import Record, connectors
from streamlog.client.declarations.descriptions import description_of
from streamlog.connectors.files import table_files
from streamlog.connectors.mirror.mirror_run import Mirror
from streamlog.connectors.old_positions import SHARES_FIELD, VERSION_FIELD
from streamlog.errors import ConnectorError
from tests.connectors.conftest import values
from tests.connectors.databases.helpers import run
from tests.connectors.importing import copy
from tests.support import waiting


@dataclass
class Order:
    total: int


def test_function_yields_typed_records_for_a_handle(cluster):
    orders, letters = cluster.declare_topic("t", key=int, value=Order), cluster.create_topic("letters")
    records = [Record(key=1, value=Order(5)), Record(key=2, value=Order("many"))]
    copy(cluster, lambda _: [(records, {})], orders, errors_deadletterqueue_topic_name=letters)
    assert [(record.key, record.value) for record in orders.read()] == [(1, Order(5))]
    assert values(cluster, "letters") == [b"Order(total='many')"]


@dataclass
class Gift:
    id: int
    price: Decimal
    is_wrapped: bool


@pytest.mark.parametrize("kind", ["csv", "replace", "table"])
def test_imported_rows_get_the_declared_types(cluster, tmp_path, kind):
    gifts = cluster.declare_topic("t", key=int, value=Gift, table=True, partitions=2)
    (tmp_path / "a.csv").write_text("id;price;is_wrapped\n7;9,50;1\n")
    source = connectors.files(tmp_path / "a.csv", format="csv", key="id", replace=kind == "replace")
    if kind == "table":
        url = f"sqlite:///{tmp_path}/a.db"
        run(url, "CREATE TABLE t (id INT PRIMARY KEY, price, is_wrapped)", "INSERT INTO t VALUES (7, 9.5, 1)")
        source = connectors.tables(url, "t")
    assert [copy(cluster, source, to).copied for to in ("t", gifts)] == [1, 0]
    assert [(record.key, record.value) for record in gifts.read()] == [(7, Gift(7, Decimal("9.5"), True))]
    assert cluster.sql("SELECT price FROM t WHERE key = 7 AND is_wrapped")[0][0] == Decimal("9.5")


def test_imported_row_that_contradicts_the_declaration_is_rejected(cluster, tmp_path):
    (tmp_path / "a.csv").write_text("total\n5\nmany\n")
    orders = cluster.declare_topic("t", value=Order)
    copy(
        cluster,
        connectors.files(tmp_path / "a.csv", format="csv"),
        errors_deadletterqueue_topic_name="letters",
    )
    assert [record.value for record in orders.read()] == [Order(5)]
    assert values(cluster, "letters") == [b'{"total":"many"}']


def test_running_mirror_copies_descriptions(cluster):
    orders = cluster.declare_topic("t", key=int, value=Order)
    with streamlog.open(":memory:") as target, Mirror(cluster, target, orders, follow=True) as run:
        run.begin()
        assert description_of(target, "t").kind == "events"
        cluster.declare_topic("t", key=str, value=Order, replace=True)
        run.refresh()
        assert description_of(target, "t") == description_of(cluster, "t")


def test_imported_rows_are_compressed_and_do_not_expire(cluster, tmp_path):
    size = (tmp_path / "a.json").write_text('{"city": "Oulu"}\n' * 1000)
    copy(cluster, connectors.files(tmp_path / "a.json", format="json"))
    assert cluster.topic("t").config["retention.ms"] == "-1"
    assert cluster.topic("t")[0].size_bytes < size


def test_last_row_that_is_left_behind_is_reported(cluster, tmp_path, caplog):
    (tmp_path / "a.log").write_text("one\ntwo")
    assert copy(cluster, connectors.files(tmp_path / "a.log")).copied == 1
    assert "a.log may still grow" in caplog.text
    assert copy(cluster, connectors.files(tmp_path / "a.log", complete=True)).copied == 1


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_only_earlier_connectors_share_files_because_of_their_names(cluster, tmp_path, is_upgraded):
    (tmp_path / "a.log").write_text("one\n")
    worker = copy(cluster, connectors.files(tmp_path / "a.log"), name="east-to-t")
    if is_upgraded:
        position = worker.offsets("east-to-t")
        del position[SHARES_FIELD], position[VERSION_FIELD]
        worker.alter_offsets("east-to-t", position)
    copy(cluster, connectors.files(tmp_path / "a.log"), name="east-to-t")
    with nullcontext() if is_upgraded else pytest.raises(ConnectorError, match="already copied"):
        assert copy(cluster, connectors.files(tmp_path / "a.log"), name="west").copied == 0


def test_running_source_follows_a_replaced_file(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(table_files, "QUIET_MS", 0)
    (tmp_path / "a.csv").write_text("id\n1\n2")
    (tmp_path / "next").write_text("id\n2")
    with connectors.Worker(cluster) as worker:
        worker.source(
            "rows", connectors.files(tmp_path / "a.csv", format="csv", key="id", replace=True), to="t"
        )
        waiting.until(lambda: worker.copied == 2)
        (tmp_path / "next").replace(tmp_path / "a.csv")
        worker.run(stop_at_end=True)
    assert values(cluster, "t") == [b'{"id":"1"}', b'{"id":"2"}', None]


@pytest.mark.parametrize("is_remote", [False, True])
def test_kafka_client_without_zstd_reads_imported_rows(cluster, tmp_path, monkeypatch, is_remote):
    kafka = pytest.importorskip("kafka")
    pytest.importorskip("confluent_kafka")
    monkeypatch.setattr("kafka.codec.has_zstd", lambda: False)
    (tmp_path / "a.json").write_text('{"city":"Oulu"}\n' * 100)
    with cluster.listen() as listener, streamlog.connect(f"kafka://{listener.bootstrap_servers}") as remote:
        copy(remote if is_remote else cluster, connectors.files(tmp_path / "a.json", format="json"))
        consumer = kafka.KafkaConsumer(
            "t", bootstrap_servers=listener.bootstrap_servers, auto_offset_reset="earliest"
        )
        with closing(consumer):
            assert next(consumer).value == b'{"city":"Oulu"}'
