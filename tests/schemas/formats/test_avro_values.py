"""Threads share a schema, so none may get a checker that another is still building."""

import json

import pytest

import streamlog
from streamlog import serde
from streamlog.schemas.formats import avro_values

pytest.importorskip("fastavro")


@pytest.mark.parametrize("field", [{"type": "long"}, {"type": ["null", "long"], "default": None}])
def test_write_during_the_first_one_keeps_its_fields(monkeypatch, field):
    schema = json.dumps({"type": "record", "name": "Order", "fields": [{"name": "id", **field}]})
    build, written = avro_values._with_logical_type, []

    def build_after_another_write(*arguments):
        monkeypatch.undo()
        written.append(bound.serialize({"id": 2}))  # as another thread could at this point
        return build(*arguments)

    with streamlog.open(":memory:") as cluster:
        bound = serde.avro(schema).bind(cluster, "orders")
        bound.prepare()
        monkeypatch.setattr(avro_values, "_with_logical_type", build_after_another_write)
        written.append(bound.serialize({"id": 1}))
        assert list(map(bound.deserialize, written)) == [{"id": 2}, {"id": 1}]
