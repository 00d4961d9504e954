"""Describe the public interface as data: names, arguments, attributes, options, commands and errors.

An object returned by a public function is public too, such as the future from `producer.send(...)`. Classes
are therefore found through the annotations of public functions, properties and fields.
"""

import argparse
import ast
import importlib
import inspect
import pkgutil
import typing
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from streamlog import config
from streamlog.config.share_config import ShareConsumerConfig, ShareGroupConfig

MODULES = (
    *("streamlog", "streamlog.aio", "streamlog.config", "streamlog.errors", "streamlog.serde"),
    *("streamlog.testing", "streamlog.testing.aio", "streamlog.connectors", "streamlog.dbapi"),
    *("streamlog.otel", "streamlog.prometheus"),
)
ROLES = {
    kind.ROLE: kind
    for kind in (
        *(config.ClusterConfig, config.TopicConfig, config.ProducerConfig, config.ConsumerConfig),
        *(ShareGroupConfig, ShareConsumerConfig),
    )
}
MADE_BY_CALLS = {
    *("Cluster", "Consumer", "ConsumerGroup", "Partition", "Producer", "Topic"),
    *("Connection", "Connectors", "Cursor", "EventStore", "History"),
}
"""Classes that users get from a function or method, and never construct."""
INSIDE = {
    *("ClusterConfig", "ConsumerConfig", "Option", "ProducerConfig", "TopicConfig"),
    *("T", "only_bytes", "resolve_deserializer", "resolve_serializer", "to_bytes"),
}
"""Names in `streamlog.config` and `streamlog.serde` that are internal."""
OPAQUE = {
    *("ThreadedRuntime", "TurnLock", "Waiter"),
    *("FileSource", "HttpSource", "MirrorSource", "PostgresSource", "QuerySource", "TableSource"),
    *("FileSink", "LakeSink", "SearchSink", "SqlSink", "WebhookSink"),
}
"""Classes whose instances users pass along without inspecting them."""
PROTOCOLS = (
    *("__enter__", "__exit__", "__aenter__", "__aexit__", "__iter__", "__next__", "__aiter__", "__anext__"),
    *("__await__", "__len__", "__getitem__", "__contains__", "__call__"),
)
"""The special methods behind `with`, `for`, `await`, `len`, `in`, indexing and calls."""

NEEDED = "needed"
TAKES = "takes only"

Facts = dict[str, Any]


def interface() -> dict[str, Facts]:
    """Return the interface as a mapping from section to name to description."""
    names, classes = names_and_classes()
    return {
        "names": names,
        "classes": {name: members(kind) for name, kind in classes.items()},
        "errors": errors(),
        **{f"{role} options": options(role) for role in ROLES},
        "listener options": listener_options(),
        "other spellings of options": {role: spellings(role) for role in ROLES},
        "options without effect": {role: sorted(ROLES[role].WITHOUT_EFFECT) for role in ROLES},
        "values options take": {role: values(role) for role in ROLES},
        "commands": commands(),
        "pytest": fixtures(),
    }


# -- names, arguments, attributes --------------------------------------------------------------------------


def names_and_classes() -> tuple[Facts, dict[str, type]]:
    """Describe the public names, and find the public classes and those that their members return."""
    names: Facts = {}
    public: dict[type, str] = {}
    for module_name in MODULES:
        module = pkgutil.resolve_name(module_name)
        for name in exported(module):
            what, path = getattr(module, name), f"{module_name}.{name}"
            if not inspect.isclass(what):
                names[path] = signature(what) if inspect.isroutine(what) else type(what).__name__
                for kind in given_by(what):
                    public.setdefault(kind, called(kind))
            elif not what.__module__.startswith("streamlog"):
                names[path] = f"alias of {what.__name__}"
            elif not issubclass(what, Exception):
                names[path] = "class" if name in MADE_BY_CALLS else signature(what)
                public[what] = path
            elif module_name != "streamlog.errors":
                names[path] = "error"
    given = {
        kind: called(kind)
        for holder in public
        for name in dir(holder)
        for kind in given_by_member(holder, name)
    }
    found = {**given, **public}
    assert len(set(found.values())) == len(found), "two classes are called alike"
    return names, {name: kind for kind, name in sorted(found.items(), key=lambda item: item[1])}


def exported(module: Any) -> list[str]:
    own = [name for name, what in vars(module).items() if getattr(what, "__module__", "") == module.__name__]
    public = getattr(module, "__all__", [name for name in own if not name.startswith("_")])
    return sorted(name for name in public if name not in INSIDE)


def public_functions():
    """Yield each public function and method with its name, which omits `streamlog.`."""
    for module_name in MODULES:
        module = pkgutil.resolve_name(module_name)
        for name in exported(module):
            member = getattr(module, name)
            path = f"{module_name}.{name}".removeprefix("streamlog.")
            if inspect.isfunction(member):
                yield path, member
            elif inspect.isclass(member) and not issubclass(member, BaseException):
                for method, function in inspect.getmembers(member, inspect.isfunction):
                    if not method.startswith("_") or (method == "__init__" and name not in MADE_BY_CALLS):
                        yield f"{path}.{method}", function


def called(kind: type) -> str:
    return ("aio " if kind.__module__.startswith("streamlog.aio") else "") + kind.__name__


def members(kind: type) -> Facts:
    """Describe the public methods and attributes of a class."""
    facts: Facts = {"is a": "tuple"} if issubclass(kind, tuple) else {}
    for name in sorted({*dir(kind), *annotations(kind), *set_when_made(kind)}):
        what = inspect.getattr_static(kind, name, None)
        if name.startswith("_"):
            if name in PROTOCOLS and getattr(kind, name, None) is not None:
                facts[name] = "there"
        elif is_own(kind, name):
            is_static = isinstance(what, (staticmethod, classmethod))
            is_method = is_static or inspect.isroutine(what)
            facts[name] = signature(getattr(kind, name), bound=not is_static) if is_method else "attribute"
    return facts


def is_own(kind: type, name: str) -> bool:
    """Return whether streamlog defines the member, rather than a base class such as `int` or `tuple`."""
    owner = next((owner for owner in kind.__mro__ if name in vars(owner)), kind)
    return owner.__module__.startswith("streamlog")


def given_by_member(kind: type, name: str) -> Iterator[type]:
    if name.startswith("_") or not is_own(kind, name):
        return iter(())
    what = inspect.getattr_static(kind, name)
    if isinstance(what, property):
        return given_by(what.fget)
    return (
        given_by(getattr(kind, name))
        if callable(getattr(kind, name))
        else named_in(annotations(kind).get(name))
    )


def given_by(function: Any) -> Iterator[type]:
    return named_in(annotations(function).get("return"))


def named_in(hint: Any) -> Iterator[type]:
    """Yield the library classes in a type hint, except configs, which are described by their options."""
    is_class = isinstance(hint, type)
    is_own = is_class and hint.__module__.startswith("streamlog")
    if is_own and not (issubclass(hint, Exception) or hasattr(hint, "ROLE") or hint.__name__ in OPAQUE):
        yield hint
    for part in typing.get_args(hint):
        yield from named_in(part)


def set_when_made(kind: type) -> set[str]:
    """Return the public attributes that `__init__` sets, which are not declared anywhere else."""
    found: set[str] = set()
    for owner in kind.__mro__:
        made = vars(owner).get("__init__")
        if not inspect.isfunction(made) or not owner.__module__.startswith("streamlog"):
            continue
        tree = ast.parse(inspect.cleandoc("\n" + inspect.getsource(made)))
        found |= {
            node.attr
            for node in ast.walk(tree)
            if isinstance(node, ast.Attribute)
            and isinstance(node.ctx, ast.Store)
            and ast.unparse(node.value) == "self"
        }
    return {name for name in found if not name.startswith("_")}


def signature(what: Any, bound: bool = False) -> str:
    """Return the signature with parameter names, kinds and defaults, but without annotations."""
    try:
        asked = list(inspect.signature(what).parameters.values())[bound:]
    except ValueError:  # a method written in C
        return "(...)"
    plain = [
        parameter.replace(
            annotation=inspect.Parameter.empty,
            default=parameter.default
            if parameter.default is inspect.Parameter.empty
            else Shown(parameter.default),
        )
        for parameter in asked
    ]
    return str(inspect.Signature(plain))


class Shown:
    """A default value with a stable repr: its class name, unless it is a plain value."""

    def __init__(self, value: object) -> None:
        self.value = value

    def __repr__(self) -> str:
        value = self.value
        if isinstance(value, (list, tuple)):
            return repr(type(value)(map(Shown, value)))
        is_plain = value is None or type(value) in (float, dict) or isinstance(value, (str, int))
        return repr(value) if is_plain else type(value).__name__


def annotations(what: Any) -> dict[str, Any]:
    """Return the type hints, which a C class lacks."""
    try:
        return typing.get_type_hints(what)
    except TypeError:
        return {}


def errors() -> Facts:
    """Describe the code, flags, base classes and fields of every error."""
    from streamlog import errors as module

    return {
        name: {
            "code": kind.code,
            **{flag: getattr(kind, flag) for flag in ("retriable", "fatal", "indefinite")},
            "is a": [base.__name__ for base in kind.__mro__[1:-2] if base is not Exception],
            "fields": sorted({*annotations(kind)} - {*annotations(module.StreamlogError)}),
        }
        for name, kind in sorted(vars(module).items())
        if inspect.isclass(kind) and issubclass(kind, module.StreamlogError)
    }


# -- options -----------------------------------------------------------------------------------------------


def options(role: str) -> Facts:
    """Describe the Kafka name and the default of each option."""
    return {
        option.name: {"Kafka's name": option.dotted, "default": repr(Shown(option.default))}
        for option in config.describe(role)
    }


def listener_options() -> Facts:
    from streamlog.wire.server.listener import ListenerOptions

    made = ListenerOptions()
    return {name: {"default": repr(Shown(getattr(made, name)))} for name in ListenerOptions.__struct_fields__}


def spellings(role: str) -> Facts:
    """Describe the aliases of options, each with the factor that converts it to the option's unit."""
    return {name: f"{factor} {option}" for name, (option, factor) in sorted(ROLES[role].ALIASES.items())}


def values(role: str) -> Facts:
    return {option.name: taken(option.rule) for option in config.describe(role) if taken(option.rule)}


def taken(rule: Any) -> list[Any]:
    """Return the values that an option accepts: its choices or the bounds of its range."""
    if hasattr(rule, "rule"):
        return [None, *taken(rule.rule)]
    if hasattr(rule, "choice"):
        return [*rule.choice.words, *rule.long_names]
    if hasattr(rule, "words"):
        return list(rule.words)
    if hasattr(rule, "minimum"):
        return [rule.minimum, rule.maximum]
    return {"Flag": [True, False, "true", "false"], "Acks": ["all", -1, 0, 1], "Text": ["text"]}.get(
        type(rule).__name__, []
    )


# -- commands, fixtures ------------------------------------------------------------------------------------


def commands() -> Facts:
    """Describe each command's flags and its positional arguments in order."""
    from streamlog.cli.arguments import build_parser

    return dict(parsers("streamlog", build_parser()))


def parsers(name: str, parser: argparse.ArgumentParser) -> Iterator[tuple[str, Facts]]:
    facts: Facts = {}
    positionals = 0
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for word, inner in action.choices.items():
                yield from parsers(f"{name} {word}", inner)
            continue
        positionals += not action.option_strings
        for flag in action.option_strings or [f"positional {positionals}"]:
            facts[flag] = told(action)
            if action.choices:
                facts[f"{flag} {TAKES}"] = list(action.choices)
    yield name, facts


def told(action: argparse.Action) -> str:
    """Describe the values that a flag or positional argument takes, and whether it is required."""
    if action.nargs == 0:
        return "switch"
    is_needed = action.required if action.option_strings else action.nargs in (None, "+")
    kinds = {None: "a value", "?": "a value or none", "*": "any values", "+": "values", "...": "the rest"}
    takes = kinds.get(action.nargs, f"{action.nargs} values")
    default = None if action.default is argparse.SUPPRESS else action.default
    return f"{takes}, {NEEDED}" if is_needed else f"{takes}, else {Shown(default)!r}"


def fixtures() -> Facts:
    """Describe the fixtures and options of the pytest plugin."""
    tree = ast.parse(
        Path(importlib.import_module("pytest_streamlog").__file__ or "").read_text(encoding="utf-8")
    )
    facts: Facts = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef) and any(
            "fixture" in ast.unparse(one) for one in node.decorator_list
        ):
            facts[node.name] = "fixture"
        elif isinstance(node, ast.Call) and ast.unparse(node.func) == "group.addoption":
            facts[ast.literal_eval(node.args[0])] = "option"
    return dict(sorted(facts.items()))
