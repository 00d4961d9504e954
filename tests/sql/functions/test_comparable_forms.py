"""The sort keys of durations and decimals have the order of their values."""

import random
from datetime import timedelta
from decimal import Decimal

import msgspec
import pydantic

from streamlog.sql.conversions import collecting
from streamlog.sql.functions.comparable_forms import INTERNAL, WITH_ORDER, WITHOUT_ORDER, order_key


def test_decimals_sort_by_value_and_keep_their_text():
    rng = random.Random(0)
    strings = [
        f"{rng.randint(-(10**digits), 10**digits)}E{rng.randint(-3, 3)}" for digits in [1, 2, 40] * 200
    ]
    strings += ["Infinity", "-Infinity", "-0.0", "1" * 50, "1" * 49 + "0"]
    ordered = INTERNAL[WITHOUT_ORDER][0](sorted(INTERNAL[WITH_ORDER][0](strings)))
    assert list(map(Decimal, ordered)) == sorted(map(Decimal, strings))
    assert sorted(ordered) == sorted(strings)


def test_spellings_of_a_duration_have_one_key():
    rng = random.Random(0)
    adapter = pydantic.TypeAdapter(timedelta)
    durations = [
        timedelta(microseconds=rng.randint(-(10**digits), 10**digits)) for digits in [*range(18)] * 10
    ]
    assert sorted(durations, key=order_key) == sorted(durations)
    for duration in durations:
        assert order_key(msgspec.to_builtins(duration)) == order_key(duration)
        assert order_key(adapter.dump_python(duration, mode="json")) == order_key(duration)
        assert order_key(str(abs(duration))) == order_key(abs(duration))


def test_stored_keys_do_not_change():
    assert list(map(order_key, ["PT9S", 100, "-1.50", 0.0])) == ["p50000009", "p50000021", "n499999984~", "o"]


def test_other_value_is_reported():
    with collecting() as problems:
        assert order_key("soon") < order_key("-Infinity")
    assert [problem.example for problem in problems.values()] == ["'soon'"]
