"""SQL finds the fields of an event type that first appears after the sampled records."""

import pytest

from streamlog.errors import SqlError
from streamlog.sql.columns import topic_source
from tests.schemas.samples import ID, field, proto, record, rows


@pytest.mark.parametrize("format", ["PROTOBUF", "AVRO"])
def test_late_event_type_adds_its_columns(cluster, monkeypatch, format):
    monkeypatch.setattr(topic_source, "SAMPLE_RECORDS", 10)
    schemas = cluster.schemas
    if format == "PROTOBUF":
        schemas.register(
            "t-value", proto("int64 id = 1;", "message Refund { int64 id = 1; string reason = 2; }"), format
        )
        order, refund = (schemas.json_encoder("t-value", message=name) for name in ("Order", "Refund"))
    else:
        schemas.register("shop.Order", record(ID))
        schemas.register("shop.Refund", record(ID, field("reason", "string"), name="Refund"))
        order, refund = map(schemas.json_encoder, ("shop.Order", "shop.Refund"))
    cluster.create_topic("t", partitions=2)
    with cluster.producer() as producer:
        for number in range(100):
            producer.send("t", order('{"id": 1}'), partition=number % 2)
        producer.send("t", refund('{"id": 2, "reason": "late"}'))
    assert rows(cluster, "SELECT reason FROM t WHERE id = 2") == [("late",)]
    assert rows(cluster, "SELECT * FROM t WHERE id = 2") == [(2, "late")]
    cluster.sql("CREATE STREAM reasons AS SELECT reason FROM t WHERE id = 2")
    assert rows(cluster, "SELECT reason FROM reasons") == [("late",)]
    with pytest.raises(SqlError, match="no column 'cause'"):
        cluster.sql("SELECT cause FROM t")
