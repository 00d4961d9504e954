"""The table of attributes that the C commit depends on matches the Python classes and the C source."""

import ast
import inspect
import re
from pathlib import Path
from unittest import mock

import pytest

import streamlog
from streamlog._native import speedups
from streamlog.backends.local.admin import brokers_of
from tests.support.waiting import all_others_wait, ignore_threads_of_others, until

SOURCES = Path(__file__).resolve().parents[2] / "streamlog"
TABLE = "_native/commit_attributes.h"
ROWS = re.findall(
    r"^(READS|WRITES|DISABLES|IGNORES)\((\w+), (\w+)", (SOURCES / TABLE).read_text(), re.MULTILINE
)


@pytest.fixture
def instances():
    """Return a broker and a partition that have been written to and read from."""
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("t")
        with cluster.producer() as producer:
            producer.send("t", b"v")
        with cluster.consumer_group("g", ["t"]).consumer(stop_at_end=True) as consumer:
            list(consumer)
        yield {"Broker": brokers_of(cluster).broker, "Partition": brokers_of(cluster).partition("t", 0)}


def state_of(instance):
    """Return the attributes that an instance has, has slots for, or can be assigned by one of its methods."""
    names = set(getattr(instance, "__dict__", ()))
    for cls in type(instance).__mro__[:-1]:
        names.update(vars(cls).get("__slots__", ()))
        for node in ast.walk(ast.parse(inspect.getsource(cls))):
            if (
                isinstance(node, ast.Attribute)
                and isinstance(node.ctx, ast.Store)
                and ast.unparse(node.value) == "self"
            ):
                names.add(node.attr)
    return names - {"__weakref__", "__dict__"}


@pytest.mark.parametrize("class_name", ["Broker", "Partition"])
def test_table_classifies_all_state(instances, class_name):
    classified = {name for _, owner, name in ROWS if owner == class_name}
    state = state_of(instances[class_name])
    assert not state - classified, f"decide how the C commit treats these, and add rows to streamlog/{TABLE}"
    assert not classified - state, f"remove the rows of these from streamlog/{TABLE}"


def test_no_attribute_is_classified_twice():
    assert len({row[1:] for row in ROWS}) == len(ROWS)


def test_c_source_uses_exactly_the_attributes_that_the_table_lists():
    source = (SOURCES / "_native/writing.c").read_text()
    used = set(re.findall(r"&([A-Z][A-Za-z]+?)_(\w+)", source))
    assert used == {(owner, name) for kind, owner, name in ROWS if kind in ("READS", "WRITES")}
    assert not re.search(r"\bFIELD\(|\bfind_slots\(|[GS]etAttrString\(", source)


@pytest.mark.skipif(speedups is None, reason="the C extension is not in use")
@pytest.mark.parametrize("name", [name for kind, _, name in ROWS if kind == "DISABLES"])
def test_attribute_disables_the_c_commit(name):
    ignore_threads_of_others()
    with streamlog.open(":memory:", sync="off", config={"flush_ms": 1_000_000}) as cluster:
        cluster.create_topic("t")
        broker = brokers_of(cluster).broker
        with cluster.producer(linger_ms=1_000_000) as producer:
            until(lambda: speedups.write_open(producer.send("t", b"v").batch) or producer.flush())
            future = producer.send("t", b"v")
            until(all_others_wait)
            with mock.patch.object(broker, name, True):
                assert not speedups.write_open(future.batch)
