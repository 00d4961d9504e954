"""Tests for how `assert_records` compares records and reports differences."""

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any
from unittest.mock import ANY

import pydantic
import pytest

from streamlog import Cluster, Record, serde
from streamlog.errors import UnknownTopicOrPartitionError
from streamlog.testing.assertions import LINES_MAX, assert_records, differences

A1 = Record("orders", 0, 0, key=b"alice", value=b"1")
B2 = Record("orders", 1, 0, key=b"bob", value=b'{"total": 2}')
A3 = Record("orders", 0, 1, key=b"alice", value=b"3")


@pytest.mark.parametrize(
    "expected",
    [
        [b"1", b'{"total": 2}', b"3"],
        ["1", {"total": 2}, 3],
        [("alice", 1), ("bob", {"total": 2}), (b"alice", b"3")],
        [{"total": 2}, 1, 3],  # partitions are not ordered relative to each other
        [Record(key=b"alice", value=b"1"), lambda record: record.partition == 1, A3],
    ],
)
def test_accepted_forms_of_expected_records(expected: list[Any]) -> None:
    assert differences(expected, [A1, A3, B2]) == []


@pytest.mark.parametrize(
    ("expected", "found", "line"),
    [
        ([1, 3], [A1], "  missing  expected[1] value=3"),
        ([1], [A1, A3], "  extra    orders-0@1 key=b'alice' value=b'3'"),
        ([("alice", 1), ("bob", 5)], [A1, B2],
         "  differs  orders-1@0 is key=b'bob' value=b'{\"total\": 2}', expected[1] key='bob' value=5"),
        ([3, 1], [A1, A3],
         "  order    orders-0@0 key=b'alice' value=b'1', expected[1], is before orders-0@1 key=b'alice' value=b'3', "
         "expected[0]"),
        ([Record(value=b"1", key=b"alice", headers=(("trace", b"7"),))], [A1],
         "  differs  orders-0@0 is key=b'alice' value=b'1', expected[0] key=b'alice' value=b'1' "
         "headers=(('trace', b'7'),)"),
    ],
)  # fmt: skip
def test_each_kind_of_difference_is_described(expected: list[Any], found: list[Record], line: str) -> None:
    assert differences(expected, found) == [line]


def test_order_is_ignored_when_ordered_is_false() -> None:
    assert differences([3, 1], [A1, A3], ordered=False) == []


def test_equal_records_in_two_partitions_are_matched_in_a_consistent_order() -> None:
    """The first expected record is matched with the equal record that starts its partition."""
    found = [
        Record("t", 0, 0, value=b"paid"),
        Record("t", 0, 1, value=b"made"),
        Record("t", 1, 0, value=b"made"),
    ]
    assert differences(["made", "paid", "made"], found) == []
    assert differences(["made", "made", "paid"], found)[0].startswith("  order")


def test_equal_records_are_counted() -> None:
    assert differences([1, 1], [A1]) == ["  missing  expected[1] value=1"]


def test_long_list_of_differences_is_truncated() -> None:
    lines = differences(range(1000), [])
    assert len(lines) == LINES_MAX + 1
    assert lines[-1] == "  ... and 980 more like these"


def test_assert_records_compares_a_topic(cluster: Cluster) -> None:
    with cluster.producer() as producer:
        producer.send_many("orders", [(b"alice", b"a hat"), (b"bob", b"a belt")])
    assert_records(cluster, "orders", [("alice", "a hat"), ("bob", "a belt")])
    with pytest.raises(
        AssertionError, match=r"topic 'orders' differs: expected 1 record, found 2\n  extra .*bob"
    ):
        assert_records(cluster, "orders", [("alice", "a hat")])


@dataclass
class Order:
    id: int
    placed: datetime


class OrderModel(pydantic.BaseModel):
    id: int
    placed: datetime


class Aliased(pydantic.BaseModel):
    order_id: int = pydantic.Field(alias="id")


PLACED = datetime(2026, 1, 5, tzinfo=UTC)


@pytest.mark.parametrize("format", [serde.json, serde.avro, serde.json_schema])
def test_dicts_and_instances_match_decoded_records(cluster: Cluster, format: Any) -> None:
    with cluster.producer(value_serializer=format(Order)) as producer:
        producer.send("orders", Order(1, PLACED), b"order-17")
    for value in Order(1, PLACED), Order(1, ANY), OrderModel(id=1, placed=PLACED), {"id": 1, "placed": ANY}:
        assert_records(cluster, "orders", [(ANY, value)])
    for value in Order(2, PLACED), OrderModel(id=2, placed=PLACED), {"id": 1}, "1":
        with pytest.raises(AssertionError, match=r"is key=b'order-17' value=(b'\{\"id|\{'id': 1)"):
            assert_records(cluster, "orders", [(ANY, value)])


def test_registered_string_key_matches_a_string(cluster: Cluster) -> None:
    with cluster.producer(key_serializer=serde.avro('"string"')) as producer:
        producer.send("orders", b"\xff", "alice")
    assert_records(cluster, "orders", [("alice", ANY)])


class ByName(Aliased, populate_by_name=True):
    pass


class Defaulted(pydantic.BaseModel):
    order_id: int = pydantic.Field(0, alias="id")


class WrittenAlias(pydantic.BaseModel):
    order_id: int = pydantic.Field(serialization_alias="id")


class Strict(pydantic.BaseModel, strict=True):
    id: int


@pytest.mark.parametrize(
    ("expected", "readable", "unreadable"),
    [
        (Aliased(id=1), b'{"id": 1}', b'{"order_id": 1}'),
        ([Aliased(id=1)], b'[{"id": 1}]', b'[{"order_id": 1}]'),
        (ByName(id=1), b'{"order_id": 1}', b'{"order_id": 2}'),
        (ByName(id=1), b'{"id": 1}', b'{"id": 2}'),
        (Defaulted(id=1), b'{"id": 1}', b'{"order_id": 1}'),
        (WrittenAlias(order_id=1), b'{"order_id": 1}', b'{"id": 1}'),
        (Strict(id=1), b'{"id": 1}', b'{"id": 1.0}'),
        (Aliased(id=1), b'{"id": 1}', '{"id": 1}'.encode("utf-16")),
    ],
)
def test_model_matches_only_what_it_can_decode(expected: Any, readable: bytes, unreadable: bytes) -> None:
    assert differences([expected], [Record(value=readable)]) == []
    assert differences([expected], [Record(value=unreadable)]) != []


@pytest.mark.parametrize("ordered", [True, False])
def test_any_leaves_a_record_to_the_item_that_needs_it(ordered: bool) -> None:
    assert differences([ANY, ("alice", ANY), 3], [A1, A3, B2], ordered=ordered) == []
    assert differences([ANY, 3, 3], [A1, A3, B2], ordered=ordered) != []


@dataclass
class Job:
    id: int
    status: str = "new"


class JobModel(pydantic.BaseModel):
    id: int
    status: str = "new"


@pytest.mark.parametrize("expected", [Job(1), JobModel(id=1)], ids=repr)
def test_instance_does_not_match_what_parsing_would_hide(expected: Any) -> None:
    assert differences([expected], [Record(value=b'{"id": 1}')]) == []
    for value in b'{"id": 1, "password": "x"}', b'{"id": 1, "stauts": "paid"}', b'{"id": "1"}':
        assert differences([expected], [Record(value=value)]) != []


def test_time_in_a_dict_matches_its_json() -> None:
    record = Record(value=b'{"placed": "2026-01-05T00:00:00Z"}')
    assert differences([{"placed": PLACED}], [record]) == []
    assert differences([{"placed": PLACED.replace(day=6)}], [record]) != []


def test_misspelled_topic_gets_a_suggestion(cluster: Cluster) -> None:
    with pytest.raises(UnknownTopicOrPartitionError, match="did you mean 'orders'"):
        assert_records(cluster, "ordres", [])


@pytest.mark.parametrize("headers", [[("trace", b"1")], {"trace": "1"}, (("trace", ANY),)])
def test_headers_are_expected_as_they_were_sent(headers) -> None:
    assert not differences([Record(headers=headers)], [Record(headers=(("trace", b"1"),))])
    assert differences([Record(headers=headers)], [Record(headers=(("other", b"1"),))])


def test_booleans_differ_from_numbers() -> None:
    assert differences([{"ok": True}], [Record(value=b'{"ok": 1}')])
    assert differences([[0]], [Record(value=b"[false]")])
    assert not differences([{"ok": True, "count": 1}], [Record(value=b'{"ok": true, "count": 1.0}')])
