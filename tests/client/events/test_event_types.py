"""Typed events: unions, subclasses, and events that could not be read back."""

from dataclasses import dataclass
from typing import Annotated, Literal

import msgspec
import pytest

import streamlog
from streamlog import Record, serde
from streamlog.errors import ConfigError, SerializationError
from tests.support.named_warnings import warnings_as_errors

pydantic = pytest.importorskip("pydantic")


@dataclass
class Amount:
    cents: int


@dataclass
class Withdrawal(Amount):
    atm: str


@dataclass
class Envelope:
    amounts: list[Amount]


class Model(pydantic.BaseModel):
    cents: int


class Twin(pydantic.BaseModel):
    cents: int


class Deposited(Model):
    kind: Literal["deposited"] = "deposited"


class Withdrawn(Model):
    kind: Literal["withdrawn"] = "withdrawn"


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as opened:
        yield opened


@pytest.mark.parametrize("codec", [serde.json, serde.msgpack])
@pytest.mark.parametrize(
    "union", [Deposited | Withdrawn, Annotated[Deposited | Withdrawn, pydantic.Field(discriminator="kind")]]
)
def test_union_of_pydantic_models(cluster, codec, union):
    store = cluster.event_store("t", value=codec(union))
    events = [Withdrawn(cents=1), Deposited(cents=2)]
    with warnings_as_errors():
        store.append(b"a", events)
    assert [event.value for event in store.read(b"a")] == events
    with pytest.raises(SerializationError, match="expected Deposited or Withdrawn, got Model"):
        store.append(b"a", [Model(cents=1)])


def test_union_of_untagged_structs_names_what_works():
    with pytest.raises(ConfigError, match=r"pydantic models.*tag=True"):
        serde.json(msgspec.defstruct("A", []) | msgspec.defstruct("B", []))


@pytest.mark.parametrize(
    ("of_type", "good", "bad", "reason"),
    [
        (Amount, Amount(1), Amount(3.5), "could not be read.*Expected `int`"),
        (Amount, Amount(1), Record(value=Withdrawal(1, "x")), "Withdrawal would be read as Amount"),
        (
            Envelope,
            Envelope([Amount(1)]),
            Envelope([Withdrawal(1, "x")]),
            "Withdrawal would be read as Amount",
        ),
        (Model, Model(cents=1), Withdrawn(cents=1), "Withdrawn would be read as Model"),
        (Model | Twin, Model(cents=1), Twin(cents=1), "Twin would be read as Model"),
    ],
)
def test_event_that_would_not_be_read_back_is_rejected(cluster, of_type, good, bad, reason):
    store = cluster.event_store("t", value=serde.json(of_type))
    store.append(b"a", [good])
    with pytest.raises(SerializationError, match=reason):
        store.append(b"a", [good, bad])
    assert [event.value for event in store.read(b"a")] == [good]


def test_serde_raises_only_if_it_omits_fields_of_a_subclass():
    class Plain(Model):
        pass

    with warnings_as_errors():
        assert serde.json(Model).serialize(Plain(cents=1)) == b'{"cents":1}'
        assert serde.json(Amount).serialize(Withdrawal(1, "x")) == b'{"cents":1,"atm":"x"}'
    with pytest.raises(SerializationError, match="Deposited would be read as Model"):
        serde.json(Model).serialize(Deposited(cents=1))
