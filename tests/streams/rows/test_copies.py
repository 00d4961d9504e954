"""Copies are equal to their originals and share nothing mutable with them, with and without the C extension."""

import dataclasses
import enum
import sys
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from decimal import Decimal
from typing import NamedTuple

import msgspec
import pytest

from streamlog.record import Record
from streamlog.streams.rows import copies


@pytest.fixture(params=["default", "python"])
def copied(request, monkeypatch):
    if request.param == "default":
        return copies.copied
    monkeypatch.setattr(copies, "_nested", copies._copy_function(copies._copiers, None))
    return copies._copy_function(copies._copiers, copies._of_cyclic)


class Base(msgspec.Struct):
    items: list


class Derived(Base):
    cents: int = 1

    def __post_init__(self):
        self.cents *= 100


class Frozen(msgspec.Struct, frozen=True, gc=False):
    items: list


class Open(msgspec.Struct, dict=True):
    items: list


@dataclasses.dataclass(frozen=True)
class Data:
    items: list


@dataclasses.dataclass(slots=True)
class Slotted:
    items: list


@dataclasses.dataclass
class Mixed(Slotted):
    more: list


@dataclasses.dataclass
class Constructed:
    items: list

    def __new__(cls, *arguments):
        return super().__new__(cls)


class Named(NamedTuple):
    items: list


class Plain:
    def __init__(self, items):
        self.items = items

    def __eq__(self, other):
        return self.items == other.items


def model(items):
    return pytest.importorskip("pydantic").create_model("Model", items=(object, ...))(items=items)


def validated(items):
    fields = {"__annotations__": {"items": object}}
    return pytest.importorskip("pydantic").dataclasses.dataclass(type("Validated", (), fields))(items)


@pytest.mark.parametrize(
    "wrap",
    [
        *(Base, Derived, Frozen, Open, Data, Slotted, Constructed, Named, Plain, model, validated),
        lambda items: Mixed(items, items),
        lambda items: Record("t", 0, 0, 0, None, items, ()),
        lambda items: {"a": 1, "b": items},
        lambda items: [1, items],
        lambda items: (1, (items,)),
        lambda items: deque([items], 3),
        lambda items: defaultdict(list, a=items),
        lambda items: OrderedDict(a=items),
    ],
)
def test_copy_is_equal_and_independent(copied, wrap):
    items = [{"n": 1}]
    value = wrap(items)
    copy = copied(value)
    assert copy == value and type(copy) is type(value)
    items[0]["n"] = 2
    assert copy != value


@pytest.mark.parametrize("value", [{1}, Counter(a=1), bytearray(b"a"), {"a": 1}, [1]])
def test_flat_container_is_copied(copied, value):
    assert copied(value) == value and copied(value) is not value


@pytest.mark.parametrize(
    "value",
    ["a", (1, "a"), Decimal(1), enum.Enum("Color", "RED").RED, object(), ValueError(), threading.Lock(), sys],
)
def test_immutable_and_uncopyable_values_are_used_as_they_are(copied, value):
    assert copied({"a": [value]})["a"][0] is value


def test_fields_do_not_revert_to_their_defaults(copied):
    @dataclasses.dataclass
    class Total:
        cents: int = 0

    copy = copied(Total(5))
    copy.cents += 1
    assert (copy.cents, vars(copy)) == (6, {"cents": 6})


def test_slot_without_a_value_stays_empty(copied):
    value = Slotted([])
    del value.items
    assert not hasattr(copied(value), "items")


def test_cyclic_value_is_copied(copied):
    value = Data([])
    value.items.extend([value, value])
    copy = copied(value)
    assert copy is not value and copy.items[0] is copy


def test_copying_leaks_no_references(copied):
    leaf = "".join(["le", "af"])
    value = [{"a": leaf, "b": [leaf]}, (leaf, []), Base([leaf]), Mixed(leaf, leaf)]
    before = sys.getrefcount(leaf), sys.getrefcount(value[0]["b"])
    for _ in range(10):
        copied(value)
    after = sys.getrefcount(leaf), sys.getrefcount(value[0]["b"])
    assert after == before
