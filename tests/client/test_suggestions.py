"""Tests that names from other libraries get a "did you mean" suggestion, at no cost to normal calls."""

import inspect
import pydoc
import re
import subprocess
import sys
from typing import Any

import pytest

import streamlog.aio
from streamlog import Cluster, Consumer, Producer
from streamlog.client.suggestions import ARGUMENTS, NAMES_WITHOUT_EQUIVALENT, OTHER_NAMES, OtherName
from streamlog.errors import ConfigError, StreamlogError, UnknownNameError

OWNERS = {"Producer": Producer, "Consumer": Consumer, "Cluster": Cluster}


@pytest.fixture
def owners(cluster: Cluster) -> dict[str, object]:
    return {"Producer": cluster.producer(), "Consumer": cluster.consumer(), "Cluster": cluster}


@pytest.mark.parametrize(
    ("kind", "name", "suggestion"),
    [
        ("Producer", "produce", "send("),
        ("Producer", "poll", "add_done_callback"),
        ("Producer", "send_and_wait", "send("),
        ("Consumer", "consume", "poll(timeout, max_records)"),
        ("Consumer", "commitSync", "commit()"),
        ("Consumer", "commit_sync", "commit()"),
        ("Consumer", "commitAsync", "commit()"),
        ("Consumer", "seekToBeginning", "seek_to_beginning"),
        ("Consumer", "offsetsForTimes", "offsets_for_times"),
        ("Consumer", "get_watermark_offsets", "end_offsets"),
        ("Consumer", "store_offsets", "commit("),
        ("Cluster", "create_topics", "create_topic("),
        ("Cluster", "createTopics", "create_topic"),
        ("Consumer", "getmany", "poll("),
        ("Cluster", "list_topics", "topics"),
        ("Cluster", "list_consumer_groups", "groups"),
    ],
)
def test_equivalent_method_is_suggested(
    owners: dict[str, object], kind: str, name: str, suggestion: str
) -> None:
    with pytest.raises(UnknownNameError) as caught:
        getattr(owners[kind], name)
    error = caught.value
    assert isinstance(error, AttributeError) and isinstance(error, StreamlogError)
    assert error.code == -1 and error.name == name
    assert (
        suggestion in str(error) and "did you mean" in str(error) and suggestion in (error.suggestion or "")
    )
    assert "close" in error.allowed  # type: ignore[attr-defined]


CLASSES = (*OWNERS.values(), streamlog.aio.Producer, streamlog.aio.Consumer, streamlog.aio.Cluster)


@pytest.mark.parametrize("kind", CLASSES)
def test_no_alias_shadows_or_duplicates_a_real_name(kind: type) -> None:
    aliases = {*OTHER_NAMES[kind.__name__], *NAMES_WITHOUT_EQUIVALENT.get(kind.__name__, ())}
    for base in kind.__mro__:
        assert not [
            name for name in vars(base) if name in aliases and type(vars(base)[name]) is not OtherName
        ]
    assert not aliases.intersection(dir(kind)) and not [name for name in aliases if hasattr(kind, name)]


@pytest.mark.parametrize("kind", CLASSES)
def test_no_hot_path_class_defines_getattr(kind: type) -> None:
    """`__getattr__` makes each read of *any* attribute four times slower (CPython 3.11 to 3.13)."""
    assert not [base for base in kind.__mro__ if "__getattr__" in vars(base)]


@pytest.mark.parametrize(
    ("kind", "name", "expected"),
    [
        ("Producer", "begin_transaction", r"cluster\.producer\(transactional_id="),
        ("Producer", "initTransactions", r"cluster\.producer\(transactional_id="),
    ],
)
def test_transaction_methods_of_other_clients_point_to_transactional_id(
    owners: dict[str, object], kind: str, name: str, expected: str
) -> None:
    with pytest.raises(UnknownNameError, match=expected):
        getattr(owners[kind], name)


def test_help_and_completion_hide_aliases(owners: dict[str, object]) -> None:
    assert "produce" not in dir(owners["Producer"]) and "send" in dir(owners["Producer"])
    assert "send_and_wait" not in pydoc.render_doc(Producer)


def test_suggested_methods_exist() -> None:
    for kind, aliases in OTHER_NAMES.items():
        for name, suggestion in aliases.items():
            first = suggestion.split("(")[0].split(" ")[0]
            if "." not in first and first.isidentifier() and first not in ("leaving", "raising"):
                assert hasattr(OWNERS[kind], first), (kind, name, suggestion)


@pytest.mark.parametrize("kind", CLASSES)
@pytest.mark.parametrize("given", [({"bootstrap.servers": "localhost"},), ("orders",), ()])
def test_constructing_a_client_directly_suggests_the_factory(kind: Any, given: tuple[object, ...]) -> None:
    with pytest.raises(ConfigError, match=r"did you mean `(cluster\.|streamlog\.open\()"):
        kind(*given)


@pytest.mark.parametrize(
    ("kind", "call", "given", "expected"),
    [
        (
            "Cluster",
            "create_topic",
            {"num_partitions": 3},
            "=3 for create_topic(); did you mean `partitions`?",
        ),
        ("Cluster", "create_topic", {"retention_mss": 1}, "did you mean `retention_ms`?"),
        ("Cluster", "create_topic", {"exists_ok": True}, "did you mean `exist_ok`?"),
        (
            "Cluster",
            "create_topic",
            {"colour": 1},
            "valid arguments: name, partitions, replication_factor, config, ",
        ),
        ("Consumer", "poll", {"timeout_ms": 100}, "did you mean `timeout, in seconds`?"),
        ("Consumer", "poll", {"max_record": 1}, "did you mean `max_records`?"),
        ("Consumer", "commit", {"asynchronous": True}, "it waits until the offsets are stored"),
        ("Consumer", "subscribe", {"on_assign": print}, "did you mean `on_assigned`?"),
        ("Producer", "send", {"on_delivery": print}, "did you mean `send(...).add_done_callback(f)`?"),
        ("Producer", "flush", {"timeout_ms": 100}, "did you mean `timeout, in seconds`?"),
        ("Producer", "close", {"timeout_ms": 100}, "did you mean `timeout, in seconds`?"),
    ],
)
def test_equivalent_argument_is_suggested(
    owners: dict[str, object], kind: str, call: str, given: dict[str, Any], expected: str
) -> None:
    first = {"create_topic": ["fresh"], "subscribe": [["orders"]], "send": ["orders"]}.get(call, [])
    [(name, value)] = given.items()
    with pytest.raises(ConfigError) as caught:
        getattr(owners[kind], call)(*first, **given)
    error = caught.value
    assert str(error).startswith(f"unknown argument {name}=")
    assert f" for {call}(); " in str(error) and expected in str(error)
    assert (error.option, error.value) == (name, value) and not {"self", name} & set(error.allowed)
    assert (error.suggestion is None) == expected.startswith("valid arguments")


@pytest.mark.parametrize("kind", CLASSES)
def test_suggested_arguments_exist(kind: type) -> None:
    for call, aliases in ARGUMENTS.items():
        parameters = inspect.signature(getattr(kind, call)).parameters if hasattr(kind, call) else {}
        if parameters.keys() & {"others", "options"}:
            assert not aliases.keys() & parameters.keys()
            for here in aliases.values():
                first = re.split(r"\W", here)[0]
                assert first in parameters or first == call, (call, here)


def test_python_still_sees_missing_attributes(owners: dict[str, object]) -> None:
    for owner in owners.values():
        assert (
            not hasattr(owner, "produce_it")
            and not hasattr(owner, "__length_hint__")
            and not hasattr(owner, "_x")
        )
        assert getattr(owner, "commitSyncOrElse", 7) == 7


def test_importing_does_not_import_difflib() -> None:
    script = "import sys, streamlog; sys.exit('difflib' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", script], timeout=60).returncode == 0
