"""Declared topics as inputs and outputs, and computed keys that meet text keys."""

import enum
from dataclasses import make_dataclass
from datetime import date
from uuid import UUID

import pytest

import streamlog
from streamlog import Streams, col, pitfalls, session, tumbling
from streamlog.client.declarations.descriptions import description_of
from streamlog.values.described_values import split_window
from tests.support.backend_kinds import committed

Color = enum.Enum("Color", {name: name for name in ("red", "green", "blue", "black")})
KEYS = {
    "uuid": {UUID(int=number): str(UUID(int=number)) for number in range(6)},
    "date": {date(2026, 1, day): f"2026-01-0{day}" for day in range(1, 7)},
    "enum": {color: color.value for color in Color},
}


@pytest.fixture
def cluster():
    pitfalls.take()
    with streamlog.open(":memory:", num_partitions=3) as cluster:
        yield cluster
    assert pitfalls.take() == []


def write_tickets(cluster, keys):
    ticket = make_dataclass("Ticket", [("owner", type(next(iter(keys))))])
    tickets = cluster.declare_topic("tickets", key=int, value=ticket)
    for number, key in enumerate(keys):
        tickets.write(ticket(key), number)
    return tickets


def write_plans(cluster, strings):
    plans = cluster.create_topic("plans", cleanup_policy="compact")
    for text in strings:
        plans.write(text.encode(), text.encode(), timestamp=1)


@pytest.mark.parametrize("keys", KEYS.values(), ids=KEYS)
def test_computed_keys_keep_their_bytes_except_in_a_declared_topic(cluster, keys):
    typed = cluster.declare_topic("typed", key=type(next(iter(keys))), value=int, table=True)
    app = Streams(cluster, "app")
    counts = app.stream(write_tickets(cluster, keys)).group_by(col.owner).count("counts")
    counts.to("named")
    counts.to(typed)
    app.run(stop_at_end=True)
    assert {record.key.decode() for record in committed(cluster, "named")} == {
        f'"{text}"' for text in keys.values()
    }
    assert {record.key.decode() for record in committed(cluster, "typed")} == set(keys.values())
    assert {record.key: record.value for record in typed.read()} == dict.fromkeys(keys, 1)
    assert all(app.store("counts")[key] == app.store("counts")[text] == 1 for key, text in keys.items())
    assert {str(key) for (key,) in cluster.sql("SELECT key FROM named")} == set(keys.values())


def plan_of(_, plan):
    return plan


def plans_in(app):
    return app.table("plans", key="str", value="str")


JOINS = {
    "stream": lambda app, tickets: tickets.rekey(lambda ticket: ticket.owner).join(plans_in(app), plan_of),
    "table": lambda app, tickets: tickets.group_by(col.owner).count("n").join(plans_in(app), plan_of),
    "foreign": lambda app, tickets: tickets.to_table().join(plans_in(app), plan_of, on=col.owner),
    "global": lambda app, tickets: tickets.join(
        app.global_table("plans", key="str", value="str"), plan_of, key=col.owner
    ),
}


@pytest.mark.parametrize("join", JOINS.values(), ids=JOINS)
@pytest.mark.parametrize(
    ("kind", "spelling"), [("uuid", "{}"), ("uuid", '"{}"'), ("date", "{}"), ("enum", "{}")]
)
def test_computed_keys_join_keys_with_or_without_quotes(cluster, join, kind, spelling):
    strings = sorted(map(spelling.format, KEYS[kind].values()))
    write_plans(cluster, strings)
    app = Streams(cluster, "app")
    join(app, app.stream(write_tickets(cluster, KEYS[kind]))).to("out", value="str")
    app.run(stop_at_end=True)
    assert sorted(record.value.decode() for record in committed(cluster, "out") if record.value) == strings


def test_store_keeps_its_keys_when_the_join_is_removed(cluster):
    keys = KEYS["uuid"]
    write_plans(cluster, keys.values())
    for has_join in (True, False):
        app = Streams(cluster, "app")
        counts = app.stream(write_tickets(cluster, keys)).group_by(col.owner).count("n")
        if has_join:
            counts.join(plans_in(app), plan_of).to("out")
        app.run(stop_at_end=True)
    assert dict(app.store("n")) == dict.fromkeys(keys, 2)


@pytest.mark.parametrize(
    ("windows", "span"),
    [
        (tumbling("1m"), (0, 60_000)),
        (session("1m"), (5, 5)),
        (tumbling("1mo", timezone="UTC"), (0, 31 * 86_400_000)),
    ],
)
def test_description_of_an_output_gives_its_windows(cluster, windows, span):
    events, app = cluster.declare_topic("events", key=str, value=int), Streams(cluster, "app")
    events.write(1, "a@b", timestamp=5)
    app.stream(events).group_by_key().window(windows).count("n").to("out")
    app.run(stop_at_end=True)
    (record,) = committed(cluster, "out")
    assert split_window(record.key, description_of(cluster, "out").key) == (b"a@b", *span)


def test_output_of_two_applications_is_no_table(cluster):
    events = cluster.declare_topic("events", key=str, value=int)
    for name, kind in (("first", "table"), ("first", "table"), ("second", None)):
        app = Streams(cluster, name)
        app.stream(events).group_by_key().count("n").to("out")
        app.run(stop_at_end=True)
        assert description_of(cluster, "out").kind == kind
