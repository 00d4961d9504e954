"""`Node.arguments` holds what a step's `detail` leaves out."""

import operator
import os
import subprocess
import sys

import pytest

import streamlog
from streamlog import serde
from streamlog.streams import Streams, aggregate_with, col, collect, count, session, tumbling
from streamlog.streams.rows.topology import Topology


def stream(app, topic="a"):
    return app.stream(topic, value="json")


def groups(app):
    return stream(app).group_by_key()


def table(app, topic="t"):
    return app.table(topic, value="json")


def anything(*_):
    return 1


FORMATS = "json", "msgpack"
FIELDS = col.x, col.y
TIMES = "2d", "3d"
VARIANTS = {
    "stream key": (lambda app, x: app.stream("a", key=x), FORMATS),
    "max_ahead": (lambda app, x: app.stream("a", max_ahead=x), TIMES),
    "table key": (lambda app, x: app.table("a", key=x), FORMATS),
    "map value": (lambda app, x: stream(app).map(anything, x), FORMATS),
    "flat_map value": (lambda app, x: stream(app).flat_map(anything, x), FORMATS),
    "with_key": (lambda app, x: stream(app).filter(anything, with_key=x), (False, True)),
    "rekey format": (lambda app, x: stream(app).rekey(col.x, x), FORMATS),
    "split": (lambda app, x: stream(app).split({"b": x}), FIELDS),
    "to": (lambda app, x: stream(app).to("b", value=x), FORMATS),
    "to key": (lambda app, x: stream(app).to("b", key=x), (None, serde.avro('"string"'))),
    "to_table": (lambda app, x: stream(app).to_table("s", x), FORMATS),
    "repartition": (lambda app, x: stream(app).repartition(x), (2, 3)),
    "process store": (lambda app, x: stream(app).process(anything, x), (None, "s")),
    "process value": (lambda app, x: stream(app).process(anything, value=x), FORMATS),
    "batches": (lambda app, x: stream(app).batches(anything, x), FORMATS),
    "timer time": (lambda app, x: (stream(app), app.every("1s", time=x)(anything)), ("wall", "stream")),
    "timer store": (lambda app, x: (stream(app), app.every("1s", x)(anything)), (None, "s")),
    "table.map": (lambda app, x: table(app).map(anything, x), FORMATS),
    "table with_key": (lambda app, x: table(app).filter(anything, with_key=x), (False, True)),
    "group format": (lambda app, x: stream(app).group_by(col.x, x).count("s"), FORMATS),
    "table group format": (lambda app, x: table(app).group_by(col.x, x).count("s"), FORMATS),
    "reduce": (lambda app, x: groups(app).reduce(operator.add, "s", of=x), FIELDS),
    "aggregate_with": (lambda app, x: groups(app).aggregate("s", aggregate_with(int, max, of=x)), FIELDS),
    "collect": (lambda app, x: groups(app).aggregate("s", collect(limit=x)), (None, 0)),
    "named": (lambda app, x: groups(app).aggregate("s", n=count(), all=collect(limit=x)), (1, 10)),
    "keep": (lambda app, x: groups(app).window(tumbling("1m", keep=x)).count("s"), TIMES),
    "session keep": (lambda app, x: groups(app).window(session("1m", keep=x)).count("s"), TIMES),
    "late": (lambda app, x: groups(app).window(tumbling("1m"), late=x).count("s"), (None, "late")),
    "idle": (lambda app, x: groups(app).window(tumbling("1m")).count("s").emit("final", idle=x), TIMES),
    "top format": (lambda app, x: stream(app).group_by(col.x, x).top(1), FORMATS),
    "table top format": (lambda app, x: table(app).group_by(col.x, x).top(1), FORMATS),
    "grace": (lambda app, x: stream(app).join(stream(app, "b"), within="1m", grace=x), TIMES),
    "join store": (lambda app, x: stream(app).join(stream(app, "b"), within="1m", store=x), ("r", "s")),
    "stream join value": (lambda app, x: stream(app).join(stream(app, "b"), within="1m", value=x), FORMATS),
    "lookup value": (lambda app, x: stream(app).join(table(app), value=x), FORMATS),
    "table join value": (lambda app, x: table(app).join(table(app, "u"), value=x), FORMATS),
    "foreign key value": (lambda app, x: table(app).join(table(app, "u"), on=col.x, value=x), FORMATS),
    "global key": (lambda app, x: stream(app).join(app.global_table("g"), key=x), FIELDS),
    "global format": (lambda app, x: stream(app).join(app.global_table("g", value=x)), FORMATS),
    "global value": (lambda app, x: stream(app).join(app.global_table("g"), value=x), FORMATS),
}


def steps(define, argument):
    """Return the meanings and the arguments of a program's steps."""
    app = Streams(":memory:", "app")
    define(app, argument)
    nodes = app.program.topology.nodes
    return [node.meaning for node in nodes], [node.arguments for node in nodes]


@pytest.mark.parametrize("name", VARIANTS)
def test_argument_changes_the_arguments_but_not_the_meaning(name):
    define, (one, other) = VARIANTS[name]
    meanings, arguments = steps(define, one)
    assert steps(define, one) == (meanings, arguments)
    assert steps(define, other)[0] == meanings and steps(define, other)[1] != arguments


@pytest.mark.parametrize(
    ("define", "values"),
    [
        (lambda app, x: stream(app).map(anything, concurrency=x), (1, 8)),
        (lambda app, x: app.stream("a", key=x, max_ahead="1m" if x else "60s"), (None, "bytes")),
        (lambda app, x: stream(app).join(stream(app, "b"), within="1m", grace=x), (None, "0s")),
    ],
)
def test_equivalent_definitions_have_the_same_arguments(define, values):
    assert steps(define, values[0]) == steps(define, values[1])


def test_arguments_are_the_same_in_every_process():
    program = """if True:
        from streamlog import Streams, col
        app = Streams(":memory:", "app")
        of = (col.tags & {"d", "b", "c", "a"}) == object()
        print(app.stream("a").group_by_key().reduce(max, of=of).node.arguments)
    """
    for seed in "12":
        environment = os.environ | {"PYTHONHASHSEED": seed}
        output = subprocess.check_output([sys.executable, "-c", program], env=environment, text=True)
        assert output == "of=((col.tags & {'a', 'b', 'c', 'd'}) == <object object>)\n"


def test_constants_of_sql_aggregates_are_arguments(monkeypatch):
    nodes, add = [], Topology.add
    monkeypatch.setattr(Topology, "add", lambda self, node: nodes.append(node) or add(self, node))
    with streamlog.open(":memory:") as cluster:
        cluster.sql("""
            CREATE STREAM s (id STRING KEY, n INT) WITH (partitions=2);
            CREATE TABLE best AS SELECT id, TOPK(n, 3) AS best FROM s GROUP BY id;
            SELECT * FROM best;
        """)
    assert {node.arguments for node in nodes if node.kind == "aggregate"} == {"a0=(constants=[3])"}
