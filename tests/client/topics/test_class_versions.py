"""The fields of another version of a class that survive an `update`."""

from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from typing import Literal
from uuid import uuid4

import msgspec
import pytest

from streamlog import serde
from streamlog.errors import SerializationError
from tests.support.named_warnings import warnings_as_errors


@dataclass
class Line:
    sku: str
    count: int


@dataclass
class Noted:
    sku: str
    count: int
    note: str = ""


def declare(cluster, value):
    return cluster.declare_topic("t", key=str, value=value, table=True, partitions=2)


def updated(cluster, own, other, stored, result):
    """Store a value as one class, replace it as another, and return the JSON."""
    table = declare(cluster, own)
    declare(cluster, other).write(stored, key="k")
    table.update("k", lambda _: result)
    return msgspec.json.decode(next(cluster.topic("t").read(last=1)).value)


@pytest.mark.parametrize(
    ("lines", "notes"),
    [
        ("a1 b2", "A B"),
        ("b2 a1", "B A"),
        ("b5 a6", "B A"),
        ("b2", "B"),
        ("c3 a1 b9", "- A B"),
        ("b2 c2", "B -"),
        ("x1 b2", "A B"),
        ("x9 b2", "- B"),
        ("a7 a1", "- A"),
    ],
)
def test_field_follows_its_item_in_a_list(cluster, lines, notes):
    result = [Line(sku, int(count)) for sku, count in lines.split()]
    found = updated(cluster, list[Line], list[Noted], [Noted("a", 1, "A"), Noted("b", 2, "B")], result)
    assert [line.get("note", "-") for line in found] == notes.split()


def test_nested_classes_keep_their_fields_and_dicts_lose_their_entries(cluster):
    def order(line):
        fields = {
            "first": line,
            "last": line | None,
            "by_id": dict[str, line],
            "pair": tuple[int, line],
            "tags": dict,
        }
        return make_dataclass("Order", fields.items())

    own = order(Line)
    other = order(Noted)
    old = Noted("a", 1, "A")
    new = Line("a", 2)
    kept = {"sku": "a", "count": 2, "note": "A"}
    stored = other(old, old, {"x": old, "y": old}, (1, old), {"note": 1})
    found = updated(cluster, own, other, stored, own(new, None, {"x": new}, (1, new), {}))
    assert found == {"first": kept, "last": None, "by_id": {"x": kept}, "pair": [1, kept], "tags": {}}


def test_values_keep_their_digits_and_undeclared_fields_are_dropped(cluster):
    table = declare(cluster, Line)
    extra = [("rate", Decimal | None, None), ("serial", int, 0)]
    table.update("k", lambda _: Line("a", 0))
    declare(cluster, make_dataclass("Line", extra, bases=(Line,)))
    kept = b'"rate":0.12345678901234567890123,"serial":123456789012345678901234567890'
    cluster.topic("t").write(b'{"sku":"a","count":1,%b,"junk":1}' % kept, b"k")
    table.update("k", lambda _: Line("a", 2))
    assert next(cluster.topic("t").read(last=1)).value == b'{"sku":"a","count":2,%b}' % kept


def test_dict_is_replaced_whole(cluster):
    new = {"sku": "a", "count": 2}
    assert updated(cluster, dict, Noted, Noted("a", 1, "A"), new) == new


def test_other_format_is_replaced_whole(cluster):
    table = declare(cluster, serde.msgpack(Line))
    other = declare(cluster, serde.msgpack(Noted))
    other.write(Noted("a", 1, "A"), key="k")
    table.update("k", lambda line: line)
    assert other.get("k") == Noted("a", 1)


def test_omitted_default_is_not_restored(cluster):
    own = msgspec.defstruct("Row", [("count", int, 0)], omit_defaults=True)
    other = msgspec.defstruct("Row", [("count", int, 0), ("note", str, "")])
    assert updated(cluster, own, other, other(5, "A"), own(0)) == {"note": "A"}


def model(name, fields):
    columns = {field: (annotation, default) for field, annotation, default in fields}
    return pytest.importorskip("pydantic").create_model(name, kind=(Literal[name], name), **columns)


@pytest.mark.parametrize("make", [make_dataclass, model, lambda *parts: msgspec.defstruct(*parts, tag=True)])
@pytest.mark.parametrize("member", [0, 1])
def test_another_member_of_a_union_starts_afresh(cluster, make, member):
    own = [make(name, [("count", int, 0)]) for name in ("Open", "Paid")]
    other = [make(name, [("count", int, 0), ("note", str, "")]) for name in ("Open", "Paid")]
    found = updated(cluster, own[0] | own[1], other[0] | other[1], other[1](note="A"), own[member](count=1))
    assert found.get("note") == ("A" if member else None)


def test_aliases_and_computed_fields_are_dropped(cluster):
    pydantic = pytest.importorskip("pydantic")

    class Own(pydantic.BaseModel):
        title: str = pydantic.Field(validation_alias=pydantic.AliasChoices("name", "title"))

    class Other(pydantic.BaseModel):
        name: str
        note: str = ""

        @pydantic.computed_field
        def length(self) -> int:
            return len(self.name)

    assert updated(cluster, Own, Other, Other(name="a", note="A"), Own(title="bc")) == {
        "title": "bc",
        "note": "A",
    }


def renamed_with_alias(cluster, names=("mobile", "phone"), **default):
    """Return the tables of an old and a new worker, with a row that the new one has written."""
    pydantic = pytest.importorskip("pydantic")
    alias = pydantic.Field(None, validation_alias=pydantic.AliasChoices(*names))
    old = pydantic.create_model("Row", calls=(int, 0), phone=(str | None, pydantic.Field(**default)))
    new = pydantic.create_model("Row", calls=(int, 0), mobile=(str | None, alias))
    tables = declare(cluster, old), declare(cluster, new)
    tables[1].write(new(mobile="555"), key="k")
    return tables


def count_call(row):
    return row.model_copy(update={"calls": row.calls + 1})


@pytest.mark.parametrize("default", [None, "unknown"])
@pytest.mark.parametrize("names", [("mobile", "phone"), ("phone", "mobile")])
def test_renamed_field_survives_until_the_old_class_sets_it(cluster, names, default):
    old, new = renamed_with_alias(cluster, names, default=default)
    for table in old, old, new, old:
        table.update("k", count_call)
    assert new.get("k").model_dump() == {"calls": 4, "mobile": "555"}
    for phone in "777", default:
        old.update("k", lambda row, phone=phone: row.model_copy(update={"phone": phone}))
        assert new.get("k").mobile == phone


def test_renamed_field_is_not_replaced_by_a_default_that_varies(cluster):
    old, new = renamed_with_alias(cluster, default_factory=lambda: uuid4().hex)
    with pytest.raises(SerializationError, match=r"'phone' under the name 'mobile'"):
        old.update("k", count_call)
    assert new.get("k").mobile == "555"


def test_class_with_the_field_may_clear_it(cluster):
    declare(cluster, Line)
    table = declare(cluster, Noted)
    with warnings_as_errors():
        table.write(Noted("a", 1, "A"), key="k")
        table.write(Noted("a", table.get("k").count), key="k")
