"""The listing of a class's fields."""

import dataclasses
from typing import ClassVar, NamedTuple, TypedDict

import attrs
import msgspec
import pydantic
import pytest

from streamlog.values import class_fields
from streamlog.values.class_fields import compared_fields, declared_fields
from streamlog.values.class_shapes import encoding_of_type
from streamlog.values.shapes import ANY

UNRESOLVED = {"total": int, "customer": "NotDefinedYet"}


def annotated_class(*bases):
    return type("Order", bases, {"__annotations__": dict(UNRESOLVED), "__module__": __name__})


CLASSES = {
    "DATACLASS": dataclasses.dataclass(annotated_class()),
    "ATTRS": attrs.define(annotated_class()),
    "PYDANTIC": annotated_class(pydantic.BaseModel),
    "STRUCT": msgspec.defstruct("Order", UNRESOLVED.items()),
    "NAMED_TUPLE": NamedTuple("Order", list(UNRESOLVED.items())),
    "TYPED_DICT": TypedDict("Order", UNRESOLVED),
}


@pytest.mark.parametrize("kind", CLASSES)
def test_each_kind_lists_only_its_classes_without_resolving_annotations(kind):
    for name, cls in CLASSES.items():
        expected = ["total", "customer"] if name == kind else []
        assert list(declared_fields(cls, getattr(class_fields, kind))) == expected


def test_class_variables_and_excluded_fields_are_not_compared():
    @dataclasses.dataclass
    class Order:
        currency: ClassVar[str] = "EUR"
        total: int
        note: str = dataclasses.field(compare=False)

    assert compared_fields(Order) == {"total": int}


def test_attrs_class_is_compared_but_has_no_shape():
    @attrs.define
    class Order:
        total: int
        note: str = attrs.field(eq=False)

    assert compared_fields(Order) == {"total": int}
    assert encoding_of_type("json", Order).shape == ANY
