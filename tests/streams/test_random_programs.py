"""Compare random programs on random input with a naive interpreter, for arbitrary batch sizes.

Each program has a chain of stateless steps, an optional join and an optional aggregation. The interpreter
processes one record at a time and never evicts state.

The second kind of program uses one stream in several branches, with functions that change their arguments.

Both kinds also run on declared topics, whose values have a decimal, a UUID, an enum and a time with a zone.
"""

from collections import Counter
from copy import deepcopy
from typing import TypedDict

from hypothesis import given, settings
from hypothesis import strategies as st

import streamlog
from streamlog.streams import Streams, aggregate_with, col, max_, session, sum_, tumbling
from streamlog.testing.topology import TopologyDriver
from tests.laws.random_values import Token
from tests.streams.driving import WAYS, clean, drive, last_values

STEPS = {
    "filter": (lambda value: value % 3 != 0, lambda key, value, keep: [(key, value)] if keep(value) else []),
    "map": (lambda value: value * 2 + 1, lambda key, value, change: [(key, change(value))]),
    "flat_map": (
        lambda value: [value] * (value % 3),
        lambda key, value, more: [(key, item) for item in more(value)],
    ),
    "rekey": (lambda value: f"r{value % 2}", lambda key, value, rename: [(rename(value), value)]),
}
JOINS = ("join", "left_join")
WITHIN_MS = 7
GAP_MS = 5
SIZE_MS = 10


def pair(left, right):
    return left * 100 + (right or 0)


def on_tokens(function):
    """Make a function of integers take and return tokens."""

    def wrapped(result):
        if isinstance(result, list):
            return list(map(wrapped, result))
        return Token.of(result) if type(result) is int else result

    return lambda *tokens: wrapped(function(*(token and int(token) for token in tokens)))


def declared(app, name, value):
    return app.cluster.declare_topic(name, key=str, value=value, table=name == "t")


def build(app, steps, join, aggregate, has_classes):
    """Build the program with the public API."""
    a, b, t, out = (declared(app, name, Token) if has_classes else name for name in ("a", "b", "t", "out"))
    formats = {} if has_classes else {"value": "json"}
    adapted = on_tokens if has_classes else lambda function: function
    stream = app.stream(a) if has_classes else app.stream(a, key="str", value="json")
    for kind in steps:
        stream = getattr(stream, kind)(adapted(STEPS[kind][0]))
    if join is not None:
        kind, other = join
        if other == "table":
            stream = getattr(stream, kind)(app.table(t, **formats), adapted(pair))
        else:
            stream = getattr(stream, kind)(app.stream(b, **formats), adapted(pair), within=f"{WITHIN_MS}ms")
    if aggregate is None:
        stream.to(out)
        return
    group = stream.group_by_key()
    if aggregate == "windows":
        group = group.window(tumbling(size_ms=SIZE_MS))
    elif aggregate == "sessions":
        group = group.window(session(gap_ms=GAP_MS, grace_ms=1000))
    group.reduce(adapted(lambda total, other: total + other), "sums").to(out)


class Naive:
    """A minimal reference implementation of the same program."""

    def __init__(self, steps, join, aggregate):
        self.steps = steps
        self.join = join
        self.aggregate = aggregate
        self.table = {}
        self.seen = {"a": [], "b": []}
        self.out = []

    def process(self, topic, key, value, time):
        if topic == "t":
            self.table[key] = value
            return
        rows = [(key, value)]
        if topic == "a":
            for kind in self.steps:
                function, step = STEPS[kind]
                rows = [new for old in rows for new in step(*old, function)]
        for row in rows:
            self.apply_join(topic, *row, time)

    def apply_join(self, topic, key, value, time):
        if self.join is None:
            self.out.append((key, value, time))
            return
        kind, other = self.join
        if other == "table":
            if kind == "left_join" or self.table.get(key) is not None:
                self.out.append((key, pair(value, self.table.get(key)), time))
            return
        self.emit_unmatched(time)  # only records that reach the join advance its stream time
        partners = [
            entry
            for entry in self.seen["b" if topic == "a" else "a"]
            if entry[0] == key and time - entry[2] <= WITHIN_MS
        ]
        for entry in partners:
            left, right = (value, entry[1]) if topic == "a" else (entry[1], value)
            self.out.append((key, pair(left, right), time))
            entry[3] = True
        self.seen[topic].append([key, value, time, bool(partners)])

    def emit_unmatched(self, time):
        """Emit the records of a left join that can no longer find a match."""
        if self.join[0] == "left_join":
            for entry in self.seen["a"]:
                if not entry[3] and entry[2] + WITHIN_MS < time:
                    entry[3] = True
                    self.out.append((entry[0], pair(entry[1], None), entry[2]))

    def result(self):
        if self.aggregate is None:
            return Counter((key, value) for key, value, _ in self.out)
        sums = {}
        for key, value, time in self.out:
            if self.aggregate == "sessions":
                name = [time, time]
                merged = value
                for span in [span for span in sums if span[0] == key]:
                    if span[1] - GAP_MS <= time <= span[2] + GAP_MS:
                        name = [min(name[0], span[1]), max(name[1], span[2])]
                        merged += sums.pop(span)
                sums[key, name[0], name[1]] = merged
            else:
                group = key if self.aggregate == "all" else f"{key}@{time - time % SIZE_MS}"
                sums[group] = sums.get(group, 0) + value
        if self.aggregate == "sessions":
            return {f"{key}@{start}-{end}": value for (key, start, end), value in sums.items()}
        return sums


records = st.lists(
    st.tuples(st.sampled_from("abt"), st.sampled_from("xyz"), st.integers(1, 9), st.integers(1, 6)),
    max_size=25,
)


@settings(max_examples=80)
@given(
    records=records,
    steps=st.lists(st.sampled_from(sorted(STEPS)), max_size=3),
    join=st.none() | st.tuples(st.sampled_from(JOINS), st.sampled_from(["table", "stream"])),
    aggregate=st.sampled_from([None, "all", "windows", "sessions"]),
    cuts=st.sets(st.integers(0, 25), max_size=6),
    restarts=st.booleans(),
    cleans=st.booleans(),
    has_classes=st.booleans(),
)
def test_random_program_matches_the_naive_interpreter(
    records, steps, join, aggregate, cuts, restarts, cleans, has_classes
):
    if join == ("left_join", "stream") and aggregate == "windows":
        # An unmatched record is emitted when its join window closes, which is too late for another window.
        aggregate = "all"
    naive = Naive(steps, join, aggregate)
    time = 0
    with streamlog.open(":memory:", sync="off") as cluster:
        app = Streams(cluster, "app")
        build(app, steps, join, aggregate, has_classes)
        topics = {node.topic for node in app.program.topology.nodes if node.topic}
        # Unmatched records depend on stream time, of which the interpreter has one and each partition its own.
        partitions = 2 if has_classes and join != ("left_join", "stream") else 1
        with TopologyDriver(app, dict.fromkeys(topics & set("abt"), partitions)) as driver:
            for index, (topic, key, value, forward) in enumerate(records):
                time += forward
                if topic in topics:
                    naive.process(topic, key, value, time)
                    driver.send(
                        topic,
                        Token.of(value) if has_classes else value,
                        key=key,
                        timestamp=time,
                        run=index in cuts,
                    )
                    if cleans and index in cuts:
                        clean(driver, topics & {"t"})
                    if restarts and index in cuts:
                        driver.restart()
            driver.run()
            written = driver.read(declared(app, "out", Token) if has_classes else "out")
    if has_classes:
        written = [(key, token and int(token)) for key, token in written]
    if aggregate is None:
        assert Counter(written) == naive.result()
    else:
        latest = dict(written)
        assert {key: value for key, value in latest.items() if value is not None} == naive.result()


# ---------------------------------------------------------------- programs that use a stream several times


class Visit(TypedDict):
    n: int
    path: list[int]
    token: Token


def bump(value):
    assert "token" not in value or int(value["token"]) > 0
    value["n"] += 1
    value["path"].append(value["n"])
    return value


def bump_both(left, right):
    return left | {"n": bump(left)["n"] * 100 + (bump(right)["n"] if right else 0)}


def add_bumped(total, value):
    return total + sum(bump(value)["path"])


BRANCH_STEPS = {
    "map": ("map", bump),
    "flat_map": ("flat_map", lambda value: [bump(value)] * (value["n"] % 3)),
    "filter": ("filter", lambda value: value["n"] % 4 != 0),
    "process": ("process", lambda record: [bump(record.value)] * 2),
    "rekey by 2": ("rekey", lambda value: "xz"[value["n"] % 2]),
    "rekey by 3": ("rekey", lambda value: "wxz"[value["n"] % 3]),
}
ENDINGS = ("records", "aggregate", "lookup", "stream self-join", "table self-join", "foreign-key self-join")


def build_branch(stream, table, name, steps, ending, output):
    """Add a branch that writes to the topic `output`. Return its stream before the ending."""
    for step in steps:
        kind, function = BRANCH_STEPS[step]
        stream = getattr(stream, kind)(function)
    if ending == "records":
        result = stream
    elif ending == "aggregate":
        result = stream.group_by_key().aggregate(name, aggregate_with(int, add_bumped))
    elif ending == "lookup":
        result = stream.left_join(table, bump_both)
    elif ending == "stream self-join":
        result = stream.join(stream, bump_both, within="forever", store=name)
    else:
        # The highest value of a key does not depend on the order in which partitions are processed.
        rows = stream.group_by_key().aggregate(name, max_(col.n)).map(lambda n: {"n": n, "path": []})
        on = BRANCH_STEPS["rekey by 3"][1] if "foreign" in ending else None
        result = (
            rows.left_join(rows, bump_both, on=on).group_by(col.n % 2).aggregate(f"{name}-sums", sum_(col.n))
        )
    result.to(output)
    return stream


def naive_steps(rows, steps):
    """Apply steps to (key, value) pairs. Every function gets its own copy of a value."""
    for step in steps:
        kind, function = BRANCH_STEPS[step]
        if kind == "filter":
            rows = [(key, value) for key, value in rows if function(value)]
        elif kind == "rekey":
            rows = [(function(value), value) for _, value in rows]
        elif kind == "flat_map":
            rows = [(key, item) for key, value in rows for item in function(deepcopy(value))]
        else:
            rows = [(key, bump(deepcopy(value))) for key, value in rows] * (2 if kind == "process" else 1)
    return rows


def naive_ending(rows, table, ending):
    """Return the records of a branch as a list, or the nonzero rows of its table as a dict."""

    def joined(left, right):
        return bump_both(deepcopy(left), deepcopy(right))

    if ending == "records":
        return rows
    if ending == "lookup":
        return [(key, joined(value, table.get(key))) for key, value in rows]
    if ending == "stream self-join":
        return [(key, joined(left, right)) for key, left in rows for other, right in rows if key == other]
    sums = Counter()
    if ending == "aggregate":
        for key, value in rows:
            sums[key] = add_bumped(sums[key], deepcopy(value))
        return sums
    highest = {key: {"n": n, "path": []} for n, key in sorted((value["n"], key) for key, value in rows)}
    for key, row in highest.items():
        n = joined(row, highest.get("wxz"[row["n"] % 3] if "foreign" in ending else key))["n"]
        sums[str(n % 2)] += n
    return sums


@settings(max_examples=80)
@given(
    records=st.lists(st.tuples(st.sampled_from("wxz"), st.integers(1, 9)), min_size=1, max_size=8),
    branches=st.lists(
        st.tuples(
            st.integers(0, 2),
            st.lists(st.sampled_from(sorted(BRANCH_STEPS)), max_size=2),
            st.sampled_from(ENDINGS),
        ),
        min_size=2,
        max_size=3,
    ),
    way=st.sampled_from(WAYS),
    partitions=st.sampled_from([2, 3, 1]),
    has_classes=st.booleans(),
)
def test_random_branches_match_the_naive_interpreter(records, branches, way, partitions, has_classes):
    """Each branch starts at the source, or continues the stream of an earlier branch."""

    def build(app):
        if has_classes:
            streams = [app.stream(declared(app, "a", Visit))]
            table = app.table(declared(app, "t", Visit))
        else:
            streams = [app.stream("a", key="str", value="json")]
            table = app.table("t", value="json")
        outputs = []
        for number, (start, steps, ending) in enumerate(branches):
            name = output = f"out{number}"
            if has_classes:
                has_visits = ending in ("records", "lookup", "stream self-join")
                output = declared(app, name, Visit if has_visits else int)
            streams.append(build_branch(streams[start % len(streams)], table, name, steps, ending, output))
            outputs.append(output)
        return outputs

    def visit(n):
        return {"n": n, "path": []} | ({"token": Token.of(n)} if has_classes else {})

    table = {"x": visit(5), "z": visit(7)}
    inputs = [[(key, visit(n)) for key, n in records]]
    script = [("t", row, key, 0) for key, row in table.items()]
    script += [("a", value, key, time) for time, (key, value) in enumerate(inputs[0], 1)]
    found = drive(build, script, way, {"a": partitions, "t": partitions})
    for (start, steps, ending), written in zip(branches, found.values(), strict=True):
        inputs.append(naive_steps(inputs[start % len(inputs)], steps))
        expected = naive_ending(inputs[-1], table, ending)
        if isinstance(expected, dict):
            assert {key: total for key, total in last_values(written).items() if total} == expected
        else:
            assert Counter(map(repr, written)) == Counter(map(repr, expected))
