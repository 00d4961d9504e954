"""Exact formats return what was stored, keep plain values in their ordinary bytes, and reject the rest."""

import dataclasses
import json
from collections import defaultdict
from datetime import datetime, timedelta
from decimal import Decimal
from ipaddress import ip_interface
from pathlib import Path
from zoneinfo import ZoneInfo, available_timezones

import msgspec
import numpy
import pydantic
import pytest

from streamlog.errors import DeserializationError, SerializationError
from streamlog.streams.rows.formats import ExactNumbers, format_of, written_format
from streamlog.values.keys import written_key
from tests.streams.values import MAKERS, Order, Payment, Price, Ratio, described


def exact(given="json"):
    return format_of(given, "value", "nonce").exact


def round_trip(value, given="json"):
    """Decode with another instance of the format, as a new process would."""
    return exact(given).decode(exact(given).encode([value]))[0]


@pytest.mark.parametrize("given", ["json", "msgpack", Payment, Price, Order])
def test_values_keep_their_types(given):
    column = [None, *(make(n) for make in MAKERS.values() for n in (0, 7)), 10**40]
    assert described(exact(given).decode(exact(given).encode(column))) == described(column)


def test_paths_addresses_and_zones_keep_their_types():
    values = [Path("in/a.csv"), ip_interface("192.0.2.9/24"), ZoneInfo("Europe/Oslo")]
    assert round_trip(values) == values


def test_model_with_a_path_keeps_the_form_that_earlier_releases_read():
    upload = pydantic.create_model("Upload", file=(Path, ...))(file="a")
    assert exact().encode([upload])[0].startswith(b'!["model",')


def test_integer_with_more_digits_than_json_allows():
    assert round_trip(10**5000) == 10**5000


@pytest.mark.parametrize(("given", "module"), [("json", msgspec.json), ("msgpack", msgspec.msgpack)])
def test_plain_values_keep_their_bytes(given, module):
    plain = [1, 2.5, "null", [], {"a": [None, True, {"b": -1}]}]
    expected = [module.encode(value) for value in plain]
    assert exact(given).encode(plain) == expected
    assert exact(given).encode([None, Decimal(1), *plain])[2:] == expected


def test_values_of_a_declared_type_keep_their_bytes():
    assert exact(Payment).encode([Payment(Decimal("1.10"))]) == [b'{"paidAmount":"1.10","tags":null}']


def test_tagged_form_is_stable():
    stored = b'!{"paid":["decimal","2.20"],"ids":["set",7],"by":["dict",1,["tuple",["float","inf"]]]}'
    value = {"paid": Decimal("2.20"), "ids": {7}, "by": {1: (float("inf"),)}}
    assert exact().encode([value]) == [stored]
    assert exact().decode([stored]) == [value]


def test_format_for_numbers_tags_only_what_json_alters():
    format = ExactNumbers(format_of("json", "value", "nonce"))
    assert format.encode([(1, 2.5), (3, None), None]) == [b"[1,2.5]", b"[3,null]", None]
    for number in (Decimal("1.10"), float("nan"), numpy.int32(3), numpy.float64(3)):
        assert described(format.decode(format.encode([1, number]))) == described([1, number])


@pytest.mark.skipif("Europe/Helsinki" not in available_timezones(), reason="no time zone database")
def test_datetime_keeps_its_zone():
    winter = datetime(2026, 1, 1, tzinfo=ZoneInfo("Europe/Helsinki"))
    assert (round_trip(winter) + timedelta(days=180)).utcoffset() == timedelta(hours=3)


def cyclic():
    value = []
    value += [value, value]
    return value


@pytest.mark.parametrize("given", ["json", "msgpack", Payment])
@pytest.mark.parametrize(
    "make",
    [
        object,
        lambda: {"f": len},
        lambda: defaultdict(lambda: 0),
        lambda: numpy.array([None]),
        lambda: "\ud800",
        cyclic,
    ],
)
def test_other_values_are_rejected(make, given):
    with pytest.raises(SerializationError, match=r"cannot store this value"):
        exact(given).encode([make()])


def test_pydantic_model_with_a_type_that_only_it_can_serialize():
    class Link(pydantic.BaseModel):
        url: pydantic.HttpUrl

    link = Link(url="https://example.com/a")
    assert round_trip([link]) == [link]


def test_post_init_of_a_struct_does_not_change_it_again():
    class Basket(msgspec.Struct):
        items: list

        def __post_init__(self):
            self.items.append("bag")

    assert round_trip(Basket(["tea"])).items == ["tea", "bag"]


def test_local_class_may_gain_and_lose_fields():
    def define(*fields):
        return dataclasses.make_dataclass("LocalAccount", fields, slots=True)

    stored = exact().encode([define("name", "dropped")("ann", 1)])
    new = define("name", ("tags", list, dataclasses.field(default_factory=list)))
    assert exact().decode(stored) == [new("ann", [])]
    strict = define("name", "required")
    with pytest.raises(DeserializationError, match=rf"{strict.__name__} without the field 'required'"):
        exact().decode(stored)


@pytest.mark.parametrize("name", ["gone:NoSuchClass", "collections:ChainMap"])
def test_only_defined_data_classes_are_restored(name):
    with pytest.raises(DeserializationError, match=r"which is not defined"):
        exact().decode([b'!["class","%b",{}]' % name.encode()])


def test_outputs_write_numpy_values_and_subclasses_as_plain_json():
    value = {"a": Ratio(1.5), "b": numpy.int64(2), "c": numpy.array([0.5]), "d": numpy.bool_(True)}
    for format in (written_format(), format_of("json", "value", "nonce")):
        assert json.loads(format.encode([value])[0]) == {"a": 1.5, "b": 2, "c": [0.5], "d": True}
    assert written_format().encode([numpy.str_("x")]) == [b"x"]
    assert written_key(numpy.int64(5)) == written_key(5)


def test_string_is_not_accepted_for_a_declared_type_in_a_column():
    with pytest.raises(msgspec.ValidationError):
        format_of(Payment, "value", "nonce").decode([b'{"paidAmount":"1"}', b'"text"'])
