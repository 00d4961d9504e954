"""Union branches survive JSON, and a Protobuf time that Python lacks affects only its own field."""

import json

import pytest

from streamlog import Record, connectors, serde
from streamlog.errors import ConnectorError, DeserializationError, SerializationError
from tests.schemas.samples import ID, field, proto, record


def event(name, *fields):
    return {"type": "record", "name": name, "fields": [ID, *fields]}


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    ("other", "is_tagged"),
    [
        (event("Credit"), True),
        (event("bank.Debit"), True),
        (event("Credit", field("note", "string", default="")), True),
        ({"type": "map", "values": ["long", "string"]}, True),
        (event("Credit", field("note", "string")), False),
    ],
)
def test_json_names_a_record_only_if_another_branch_fits_it(cluster, other, is_tagged):
    schema = record(field("changes", {"type": "array", "items": ["null", other, event("Debit")]}))
    data = serde.avro(schema).bind(cluster, "t").serialize({"changes": [("shop.Debit", {"id": 5}), None]})
    (converted,) = cluster.schemas.to_json([Record(value=data)])
    tag = {"-type": "shop.Debit"} if is_tagged else {}
    assert json.loads(converted.value) == {"changes": [{**tag, "id": 5}, None]}
    assert cluster.schemas.decode(Record(value=data)).json == converted.value
    assert cluster.schemas.json_encoder("t-value")(converted.value) == data


def test_record_outside_a_union_accepts_only_its_own_name(cluster):
    cluster.schemas.register("debits", event("Debit"))
    encode = cluster.schemas.json_encoder("debits")
    assert encode('{"-type": "shop.Debit", "id": 1}') == encode('{"id": 1}')
    with pytest.raises(SerializationError, match=r"'-type': expected Debit, got str 'shop\.Credit'"):
        encode('{"-type": "shop.Credit", "id": 1}')


@pytest.mark.parametrize(
    ("type", "fields"),
    [
        ("google.type.Date", {"year": 0, "month": 5, "day": 1}),
        ("google.type.TimeOfDay", {"hours": 24, "minutes": 0, "seconds": 0, "nanos": 0}),
        ("google.protobuf.Timestamp", {"seconds": 2**62, "nanos": 0}),
    ],
)
def test_protobuf_time_that_python_lacks_leaves_the_other_fields(cluster, tmp_path, type, fields):
    imported = f'import "{type.lower().replace(".", "/")}.proto";'
    schema = proto(f"int64 id = 1; {type} due = 2; repeated {type} past = 3;", imported)
    cluster.schemas.register("t-value", schema, "PROTOBUF")
    value = {"id": 2, "due": fields, "past": [fields]}
    data = cluster.schemas.json_encoder("t-value")(json.dumps(value))
    assert cluster.schemas.decode(Record(value=data)).value == value
    topic = cluster.create_topic("t", partitions=2)
    with cluster.producer() as producer:
        producer.send("t", data)

    rows = cluster.sql("SELECT * FROM t")
    assert [(row.id, json.loads(row.due), *map(json.loads, row.past)) for row in rows] == [
        (2, fields, fields)
    ]
    with pytest.raises(DeserializationError, match="outside the years"):
        topic.to_arrow()
    with (
        pytest.raises(ConnectorError, match=r"field 'due' is .*outside the years"),
        connectors.Worker(cluster) as worker,
    ):
        worker.sink("copy", connectors.sql(f"sqlite:///{tmp_path}/copy.db"), "t")
        worker.run(stop_at_end=True)
