"""Serdes support pydantic models and NumPy values without depending on either library."""

import dataclasses
import subprocess
import sys
from datetime import datetime

import numpy
import pydantic
import pytest

from streamlog.client import serde
from streamlog.client.serde import resolve_deserializer, resolve_serializer
from streamlog.errors import ConfigError, DeserializationError, SerializationError


class Order(pydantic.BaseModel):
    order_id: int = pydantic.Field(alias="orderId", gt=0)
    at: datetime


@dataclasses.dataclass
class Shipment:
    orders: list[Order]


@pydantic.dataclasses.dataclass
class Stock:
    count: int = pydantic.Field(alias="n", gt=0)


ORDER = Order(orderId=1, at=datetime(2026, 1, 2))


@pytest.mark.parametrize("codec", [serde.json, serde.msgpack])
@pytest.mark.parametrize(
    ("of_type", "value", "invalid"),
    [
        (Order, ORDER, {"orderId": 0, "at": "2026-01-02T00:00:00"}),
        (list[Order], [ORDER], [{"orderId": 0, "at": "2026-01-02T00:00:00"}]),
        (Shipment, Shipment([ORDER]), {"orders": [{}]}),
        (Stock, Stock(n=1), {"n": 0}),
    ],
)
def test_pydantic_types_round_trip_and_are_validated(codec, of_type, value, invalid):
    decode = resolve_deserializer(codec(of_type), "value_deserializer")
    assert decode(resolve_serializer(codec(of_type), "value_serializer")(value)) == value
    with pytest.raises(DeserializationError, match=r"validation error"):
        decode(codec().serialize(invalid))


def test_untyped_json_encodes_models_and_numpy_values():
    value = [ORDER, numpy.float64(1.5), numpy.uint8(2), numpy.arange(2), numpy.datetime64("2026-01-02")]
    assert (
        serde.json().serialize(value)
        == b'[{"orderId":1,"at":"2026-01-02T00:00:00"},1.5,2,[0,1],"2026-01-02"]'
    )


def test_serializer_of_a_model_rejects_other_types():
    with pytest.raises(SerializationError, match=r"expected Order, got dict"):
        resolve_serializer(serde.json(Order), "value_serializer")({"orderId": 1})


def test_model_given_as_a_deserializer_gets_a_suggestion():
    with pytest.raises(ConfigError, match=r"did you mean serde.json\(Order\)"):
        resolve_deserializer(Order, "value_deserializer")


def test_class_without_known_fields_is_rejected_when_it_is_declared():
    class Plain:
        id: int

    with pytest.raises(ConfigError, match=r"unsupported type for json\(Plain\)"):
        serde.json(Plain)


def test_neither_library_is_imported():
    code = (
        "import sys, decimal; from streamlog.streams.rows.formats import format_of;"
        "format = format_of(list[int], 'value', 'n').exact; format.decode(format.encode([decimal.Decimal(1)]));"
        "sys.exit('pydantic' in sys.modules or 'numpy' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", code], check=True)
