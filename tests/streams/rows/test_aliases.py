"""Names and idioms from other libraries raise errors that suggest streamlog's equivalent."""

import re

import pytest

import streamlog
from streamlog import Streams, aggregate_with, col, count, sum_, tumbling
from streamlog.client.suggestions import OtherName
from streamlog.errors import ConfigError, UnknownNameError
from streamlog.streams.grouped import Grouped
from streamlog.streams.rows.aliases import ALIASES
from streamlog.streams.running.views import StoreView
from streamlog.streams.steps.processor import State
from streamlog.streams.stream import Stream
from streamlog.streams.table import Table

OWNERS = {owner.__name__: owner for owner in (Streams, Stream, Grouped, Table, State, StoreView)}


def test_every_public_class_has_aliases():
    assert OWNERS.keys() == ALIASES.keys()


@pytest.mark.parametrize("owner", OWNERS.values(), ids=OWNERS)
def test_suggested_methods_exist_and_aliases_shadow_nothing(owner):
    for alias, equivalent in ALIASES[owner.__name__].items():
        assert type(vars(owner)[alias]) is OtherName and alias not in dir(owner)
        words = re.findall(r"([a-z_]+)\(", equivalent)
        known = [*OWNERS.values(), streamlog]
        assert words and all(any(hasattr(one, word) for one in known) for word in words), (alias, equivalent)
        first = re.match(r"(app\.|stream\.)?([a-z_]+)", equivalent)
        place = {"app.": Streams, "stream.": Stream, None: owner}[first[1]]
        assert hasattr(place, first[2]), (alias, equivalent)


@pytest.fixture
def app(cluster):
    return Streams(cluster, "app")


@pytest.mark.parametrize(
    ("use", "message"),
    [
        (lambda app, s, t: s.map_values(str), r"`map\(function\)`"),
        (lambda app, s, t: s.select_key(str), r"`rekey\("),
        (lambda app, s, t: s.through("x"), r"`repartition\("),
        (lambda app, s, t: s.branch(), r"`split\("),
        (lambda app, s, t: s.group_by(col.x).count("a").suppress(), r"`emit\(\"final\"\)`"),
        (lambda app, s, t: s.group_by("user"), "`col.user`"),
        (lambda app, s, t: s.group_by(["user", "page"]), r"\[value.one, value.other\]"),
        (lambda app, s, t: s.group_by(col.user, col.page), r"\[value.one, value.other\]"),
        (lambda app, s, t: s.group_by(col.user).aggregate(lambda: 0, max), "aggregate_with"),
        (lambda app, s, t: s.group_by(col.user).aggregate(n=count), r"did you mean count\("),
        (lambda app, s, t: s.group_by(col.user).aggregate(sum_("ms")), "`col.ms`"),
        (lambda app, s, t: s.group_by(col.user).window(tumbling(60)), "size_ms=60"),
        (lambda app, s, t: s.join(t, on=col.user), r"rekey\(col.user\).join"),
        (lambda app, s, t: s.join(t, key=col.user), "rekey"),
        (lambda app, s, t: s.merge([s]), r"one.merge\(two, three\)"),
        (lambda app, s, t: s.split([col.a]), "a dict of topics"),
        (lambda app, s, t: s.to("out", value_serializer="json"), "`value`"),
        (lambda app, s, t: app.stream("x", value_deserializer="json"), "`value`"),
        (lambda app, s, t: app.stream(["x", "y"]), "merge"),
        (lambda app, s, t: app.every("1s", store="rows")(print), r"app.store\('rows'\)"),
        (lambda app, s, t: Streams(app.cluster, "x", on_error="dead"), "dead_letters='dead'"),
        (lambda app, s, t: Streams(7, "x"), "a directory"),
        (
            lambda app, s, t: s.map(lambda key, value: value),
            r"map calls its function with \(value\); .* \(key, value\)",
        ),
        (lambda app, s, t: s.process(lambda record, state: 1), "store='name'"),
        (lambda app, s, t: s.process(lambda record: 1, store="x"), r"\(record, state\)"),
        (lambda app, s, t: s.join(t, lambda order: 1), r"\(left, right\)"),
        (lambda app, s, t: app.every("1s")(lambda: 1), r"\(now_ms\)"),
        (lambda app, s, t: s.group_by_key().aggregate(aggregate_with([], max)), r"lambda: \[\]"),
    ],
)
def test_errors_suggest_the_correct_usage(app, use, message):
    with pytest.raises((ConfigError, UnknownNameError), match=message):
        use(app, app.stream("s", value="json"), app.table("t", value="json", store="rows"))


def test_calling_a_field_lists_the_expression_methods():
    with pytest.raises(TypeError, match=r"is_in\(values\)"):
        col.status.isin([500])
