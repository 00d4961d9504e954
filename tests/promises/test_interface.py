"""The names that the manual shows keep working.

`names.json` records them. A change may edit that file if the changelog has the change's upgrade step.
"""

import ast
import json
from collections.abc import Iterator

import pytest

from streamlog import config
from streamlog.config.option_rules import Refused
from streamlog.errors import ConfigError
from tests.promises.interface import NEEDED, ROLES, TAKES, interface
from tests.promises.names import RECORDING


def losses(old: object, new: object, place: str = "") -> Iterator[str]:
    """Yield everything that was removed or changed. Additions are allowed unless they are required."""
    if isinstance(old, dict) and isinstance(new, dict):
        for name, fact in old.items():
            inner = f"{place} / {name}" if place else name
            if name in new:
                yield from losses(fact, new[name], inner)
            elif not name.endswith(TAKES):
                yield f"{inner}: gone"
        for name in new.keys() - old:
            is_needed = isinstance(new[name], str) and NEEDED in new[name]  # a dict would be a new command
            if is_needed or (name.endswith(TAKES) and name.removesuffix(f" {TAKES}") in old):
                yield f"{place} / {name}: new, and asks for more"
    elif isinstance(old, list) and isinstance(new, list):
        yield from (f"{place}: {one!r} is gone" for one in old if one not in new)
    elif (
        isinstance(old, str)
        and isinstance(new, str)
        and old[:1] == new[:1] == "("
        and place.startswith(CALLED)
    ):
        yield from (f"{place}{new}: {told}" for told in lost_arguments(arguments(old), arguments(new)))
    elif old != new:
        yield f"{place}: was {old!r}, is {new!r}"


CALLED = ("names", "classes")
"""Sections that have signatures."""


def arguments(signature: str) -> ast.arguments:
    function = ast.parse(f"def f{signature}: ...").body[0]
    assert isinstance(function, ast.FunctionDef)
    return function.args


def lost_arguments(old: ast.arguments, new: ast.arguments) -> Iterator[str]:
    """Yield the signature changes that would break existing calls or change their meaning."""
    before, now = described(old), described(new)
    for name, (position, default) in before.items():
        if name not in now:
            yield f"argument {name!r} is gone"
        elif position is not None and now[name][0] != position:
            yield f"argument {name!r} is not the {position + 1}. any more"
        elif default != now[name][1] and default is not None:
            yield f"argument {name!r} was {default} by default"
    for name in now.keys() - before:
        if now[name][1] is None:
            yield f"argument {name!r} is new, and needed"


def described(given: ast.arguments) -> dict[str, tuple[int | None, str | None]]:
    """Map each parameter to its position (None if keyword-only) and its default (None if required)."""
    ordered = [*given.posonlyargs, *given.args]
    defaults = [None] * (len(ordered) - len(given.defaults)) + [ast.unparse(one) for one in given.defaults]
    found: dict[str, tuple[int | None, str | None]] = {
        one.arg: (position, default)
        for position, (one, default) in enumerate(zip(ordered, defaults, strict=True))
    }
    for one, value in zip(given.kwonlyargs, given.kw_defaults, strict=True):
        found[one.arg] = (None, None if value is None else ast.unparse(value))
    for stars, rest in (("*", given.vararg), ("**", given.kwarg)):
        if rest is not None:
            found[stars] = (None, "any more")
    return found


def refused(role: str, took: dict[str, list[object]]) -> Iterator[str]:
    """Yield the option values that used to be accepted and are now rejected."""
    there = {option.name: option for option in config.describe(role)}
    for name in took.keys() & there:
        for value in took[name]:
            try:
                there[name].rule.parse(value)
            except Refused:
                yield f"{role} options / {name}: {value!r} is refused"


def unknown(role: str, without_effect: list[str]) -> Iterator[str]:
    """Yield the no-op options, accepted for ported programs, that are now rejected."""
    for name in without_effect:
        try:
            ROLES[role].dotted_names([name])
        except ConfigError:
            yield f"{role} options / {name}: not taken any more"


def test_documented_names_keep_working() -> None:
    recorded = json.loads(RECORDING.read_text(encoding="utf-8"))
    without_effect, took = recorded.pop("options without effect"), recorded.pop("values options take")
    breaks = [
        *losses(recorded, json.loads(json.dumps(interface()))),
        *(message for role in took for message in refused(role, took[role])),
        *(message for role in without_effect for message in unknown(role, without_effect[role])),
    ]
    assert sorted(breaks) == []


@pytest.mark.parametrize(
    ("old", "new", "told"),
    [
        ("(a, b=1)", "(a, b=1, c=2, *, d=3)", ""),
        ("(a, b=1)", "(a=0, b=1)", ""),
        ("(*, b=1)", "(b=1)", ""),
        ("(a, b=1)", "(a)", "argument 'b' is gone"),
        ("(a, b=1)", "(a, c=2, b=1)", "argument 'b' is not the 2. any more"),
        ("(a, b=1)", "(a, *, b=1)", "argument 'b' is not the 2. any more"),
        ("(a, b=1)", "(a, b=2)", "argument 'b' was 1 by default"),
        ("(a)", "(a, b)", "argument 'b' is new, and needed"),
        ("(a, **options)", "(a)", "argument '**' is gone"),
        ({"f": "(a)"}, {}, "f: gone"),
        (["a", "b"], ["b", "c"], "'a' is gone"),
        ("attribute", "()", "was 'attribute', is '()'"),
        ({"--dir": "switch"}, {"--dir": "switch", "--to": "a value, needed"}, "--to: new, and asks for more"),
        ({"--to": "a value", "--to takes only": ["a"]}, {"--to": "a value"}, ""),
        ({"--to": "a value"}, {"--to": "a value", "--to takes only": ["a"]}, "new, and asks for more"),
        ({}, {"streamlog copy": {"--to": "a value, needed"}}, ""),
    ],
)
def test_each_kind_of_breaking_change_is_detected(old: object, new: object, told: str) -> None:
    found = list(losses(old, new, "names"))
    assert (found == []) if not told else (len(found) == 1 and told in found[0])
