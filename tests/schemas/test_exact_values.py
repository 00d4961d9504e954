"""Values keep their meaning in consumers, Streams and Arrow."""

from decimal import Decimal

import pytest

from streamlog import Streams, average, col, connectors, max_, serde, sum_
from streamlog.errors import ConfigError, DeserializationError, SerializationError
from streamlog.errors.schemas import is_mistake
from tests.schemas.samples import ID, decimal, field, proto, record

CHANGE = [
    {"type": "record", "name": name, "fields": [field("cents", "long")]} for name in ("Credit", "Debit")
]
ENTRY = serde.avro(record(ID, field("change", CHANGE)))


def write(cluster, format, *values):
    cluster.create_topic("in", partitions=2, exist_ok=True)
    with cluster.producer(value_serializer=format) as producer:
        for value in values:
            producer.send("in", value, key=b"k")


def values_in(cluster, topic):
    return [cluster.schemas.decode(each).value for part in cluster.topic(topic) for each in part.read()]


def test_union_branch_survives_a_step_and_a_repartition(cluster):
    write(cluster, ENTRY, {"id": 1, "change": ("shop.Debit", {"cents": 5})})
    app = Streams(cluster, "bank")
    changed = app.stream("in", value=ENTRY).map(lambda entry: {**entry, "id": entry["change"]["cents"]})
    changed.repartition(3).to("out", value=ENTRY)
    app.run(stop_at_end=True)
    (entry,) = values_in(cluster, "out")
    assert (entry, entry["change"].name) == ({"id": 5, "change": {"cents": 5}}, "shop.Debit")


@pytest.mark.parametrize("chosen", [("shop.Debit", {"cents": 5}), {"-type": "shop.Debit", "cents": 5}])
def test_dict_that_fits_two_branches_is_rejected_until_one_is_chosen(cluster, chosen):
    for _ in range(2):
        with pytest.raises(SerializationError, match=r"fits both shop\.Credit and shop\.Debit") as caught:
            write(cluster, ENTRY, {"id": 1, "change": {"cents": 5}})
        assert not is_mistake(caught.value)
    write(cluster, ENTRY, {"id": 1, "change": chosen})
    assert [entry["change"].name for entry in values_in(cluster, "in")] == ["shop.Debit"]


def test_timestamp_beyond_year_9999_leaves_the_other_fields(cluster):
    schema = record(ID, field("until", {"type": "long", "logicalType": "timestamp-millis"}))
    write(cluster, serde.avro(schema), *({"id": n, "until": 2**63 - 1 if n == 5 else 0} for n in range(6)))
    assert values_in(cluster, "in")[5] == {"id": 5, "until": 2**63 - 1}
    with pytest.raises(DeserializationError, match=r"in\.until is 9223372036854775807.*TRY_CAST"):
        cluster.topic("in").to_arrow()
    table = cluster.sql('SELECT id, TRY_CAST(until AS TIMESTAMP) AS until FROM "in"').arrow()
    assert (table["id"].to_pylist(), table["until"].null_count) == (list(range(6)), 1)


def test_arrow_reads_a_protobuf_field_that_became_repeated(cluster):
    for body, values in (("string tag = 1;", ["red", ""]), ("repeated string tag = 1;", [["blue", "big"]])):
        cluster.schemas.register("in-value", proto(body), "PROTOBUF")
        write(cluster, "schema", *({"tag": value} for value in values))
    assert cluster.topic("in").to_arrow()["tag"].to_pylist() == [["red"], [], ["blue", "big"]]


def test_arrow_has_the_fields_of_a_schema_that_appears_late(cluster):
    write(cluster, serde.avro(record(ID, name="Sale"), subject="sale"), *[{"id": 1}] * 70_000)
    refund = serde.avro(record(ID, field("reason", "string"), name="Refund"), subject="refund")
    write(cluster, refund, {"id": 2, "reason": "late"})
    for table in (cluster.topic("in").to_arrow(), cluster.topic("in").arrow_batches().read_all()):
        assert table["reason"].drop_null().to_pylist() == ["late"]


def test_decimals_of_38_digits_are_not_rounded(cluster):
    amounts = Decimal("12345678901.123456789012345678"), Decimal("0.000000000000000004")
    write(cluster, serde.avro(record(field("amount", decimal(38, 18)))), *({"amount": a} for a in amounts))
    app = Streams(cluster, "bank")
    groups = app.stream("in", key="str", value="schema").group_by_key()
    groups.aggregate("doubled", sum_(col.amount * 2))
    groups.aggregate("mean", average(col.amount))
    app.run(stop_at_end=True)
    assert app.store("doubled")["k"] == Decimal("24691357802.246913578024691364")
    assert app.store("mean")["k"] == Decimal("6172839450.561728394506172841")


def test_expressions_use_the_types_of_csv_columns(cluster, tmp_path):
    (tmp_path / "sales.csv").write_text("shop,price\noslo,9.5\noslo,100.25\noslo,1\n")
    cluster.create_topic("sales", partitions=2)
    with connectors.Worker(cluster) as worker:
        worker.source("sales", connectors.files(str(tmp_path / "sales.csv"), format="csv"), to="sales")
        worker.run(stop_at_end=True)
    app = Streams(cluster, "shop")
    shops = app.stream("sales", value="json").filter(col.price > 2).group_by(col.shop)
    shops.aggregate("highest", max_(col.price))
    shops.aggregate("total", sum_(col.price))
    app.run(stop_at_end=True)
    assert (app.store("highest")["oslo"], app.store("total")["oslo"]) == (100.25, 109.75)
    app = Streams(cluster, "ranking")
    app.stream("sales", value="json").top(1, by=col.price)
    with pytest.raises(ConfigError, match="would compare CSV cells as text"):
        app.run(stop_at_end=True)


def test_data_frame_keeps_large_integers_next_to_null(cluster):
    pytest.importorskip("pandas")
    write(cluster, "json", {"id": 2**63 - 1}, {"id": None})
    assert cluster.sql('SELECT id FROM "in"').df()["id"].dropna().tolist() == [2**63 - 1]


@pytest.mark.parametrize(
    ("precision", "scale", "number"),
    [(78, 0, 2**128), (78, 18, 10**57), (80, 60, "1e-56"), (100, 50, 10**25)],
)
def test_arrow_holds_decimals_of_a_precision_above_its_limit(cluster, precision, scale, number):
    pytest.importorskip("pyarrow")
    write(cluster, serde.avro(record(field("d", decimal(precision, scale)))), {"d": Decimal(number)})
    assert cluster.topic("in").to_arrow()["d"].to_pylist() == [Decimal(number)]
