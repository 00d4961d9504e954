"""Check that the tables in docs/ match the code: options, errors, commands, states and defaults."""

import importlib.util
import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

import streamlog.aio
from streamlog import config, errors
from streamlog.core.group.group_state import VALID_PREVIOUS, State

DOCS = Path(__file__).resolve().parents[2] / "docs"


def load() -> ModuleType:
    spec = importlib.util.spec_from_file_location("docs_reference", DOCS / "reference.py")
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


reference = load()


@pytest.mark.parametrize("name", reference.PARTS)
def test_generated_parts_are_up_to_date(name: str) -> None:
    # Assert on a boolean, because pytest would spend minutes diffing pages that differ in every line.
    is_current = reference.rendered(name) == (DOCS / name).read_text()
    assert is_current, "run: python docs/reference.py"


def rows(name: str) -> Iterator[list[str]]:
    """Yield the cells of each table row in a page."""
    for line in (DOCS / name).read_text().splitlines():
        if line.startswith("| ") and not line.startswith("|---"):
            yield [cell.strip() for cell in re.split(r"(?<!\\)\|", line.strip("|"))]


@pytest.mark.parametrize("role", reference.STREAMLOG_ONLY)
def test_every_option_has_its_row(role: str) -> None:
    text = (DOCS / "options.md").read_text()
    part = text[text.index(f"<!-- generated: {role} -->") : text.index(f"<!-- end: {role} -->")]
    topic_options = {f"`{option.dotted}`": option for option in config.describe("topic")}
    for option in config.describe(role):
        description = option.doc[:20]
        if match := re.fullmatch(reference.TOPIC_DEFAULT, option.doc):
            description = match[1]
            same = topic_options[description]
            assert (option.default, option.allowed) == (same.default, same.allowed), option.name
        row = rf"^\| `{option.name}`[°†‡]* \|.*{re.escape(description)}"
        assert re.search(row, part, re.MULTILINE), option.name


def test_asyncio_table_lists_the_awaited_members() -> None:
    text = (DOCS / "api" / "aio.md").read_text()
    part = text[text.index("<!-- generated: aio -->") : text.index("<!-- end: aio -->")]
    forms: dict[str, str] = {}
    for row in part.splitlines()[5:-1]:  # skip the header and the rows for `with` and `for`
        _, form, names = row.strip("| ").split(" | ")
        for owner, members in re.findall(r"(\w+): ([^;]+)", names):
            for member in re.findall(r"`(\w+)`", members):
                assert forms.setdefault(f"{owner}.{member}", form) == form, "each name must be listed once"
    awaited = {name for name, form in forms.items() if "`await" in form} - {"Cluster.sql"}
    coroutines = {
        f"{owner}.{member}"
        for owner in streamlog.aio.__all__
        for member, value in vars(getattr(streamlog.aio, owner)).items()
        if inspect.iscoroutinefunction(value) and not member.startswith("_")
    }
    assert awaited == coroutines | {"Producer.send", "Producer.send_columns", "Producer.send_many"}
    assert forms["Consumer.at_end"].startswith("**a method to await") == ("Consumer.at_end" in coroutines)
    assert forms["Consumer.assignment"].startswith("`x.name`, unchanged")
    assert forms["Cluster.topic"].startswith("`x.name(...)`, unchanged")


def test_every_error_has_its_row() -> None:
    named = re.findall(r'<a id="(\w+)">', (DOCS / "errors.md").read_text())
    exported = {getattr(errors, name).__name__ for name in errors.__all__ if name != "error_class"}
    assert sorted(named) == sorted(exported), "each name must be listed once"
    found = {cells[0].split("`")[1]: cells for cells in rows("errors.md") if "<a id" in cells[0]}
    assert found["OffsetOutOfRangeError"][1:4] == ["`LookupError`", "1", ""]
    assert found["StreamlogTimeoutError"][1:4] == ["`TimeoutError`", "7", "retriable, indefinite"]


def test_raised_errors_are_listed_apart_from_kafka_only_errors() -> None:
    text = (DOCS / "errors.md").read_text()
    raised, reserved = text.split("## Errors raised only on Apache Kafka")
    for name in (
        "ConfigError",
        "OffsetOutOfRangeError",
        "ClusterLockedError",
        "DeliveryError",
        "CommitFailedError",
    ):
        assert f'<a id="{name}">' in raised, name
    assert '<a id="RecordListTooLargeError">' in reserved


def test_every_error_that_is_raised_has_its_advice() -> None:
    raised = {error.__name__ for error in reference.classes() if reference.is_raised(error)}
    assert set(reference.ADVICE) == raised


def test_group_state_diagram_matches_the_code() -> None:
    text = (DOCS / "internals" / "groups.md").read_text()
    arrows = set(re.findall(r"^    (\w+) --> (\w+)$", text, re.MULTILINE))
    table = {(previous.value, state.value) for state, before in VALID_PREVIOUS.items() for previous in before}
    assert arrows == table
    assert [state for state in State if state.value not in text] == []


def test_broker_and_partition_state_diagrams() -> None:
    """The generated diagrams and table contain the expected states and transitions."""
    text = (DOCS / "internals" / "replication.md").read_text()
    arrows = set(re.findall(r"^    (\w+) --> (\w+): ", text, re.MULTILINE))
    assert arrows == {
        ("Unknown", "Fenced"),
        ("Fenced", "Active"),
        ("Active", "Fenced"),
        ("Active", "ShuttingDown"),
        ("ShuttingDown", "Fenced"),
        ("Fenced", "ShuttingDown"),
        ("InSync", "UnderReplicated"),
        ("UnderReplicated", "InSync"),
        ("UnderReplicated", "Offline"),
        ("Offline", "UnderReplicated"),
    }
    table = {cells[0]: cells[1:] for cells in rows("internals/replication.md") if len(cells) == 4}
    assert table["last in-sync replica returns"] == ["unchanged", "new leader", "increases"]
    assert table["follower lags"] == ["shrinks", "unchanged", "unchanged"], "KAFKA-15021"
    assert table["leader fails"] == ["shrinks or unchanged", "new leader or no leader", "increases"]


def test_every_changed_default_is_in_the_table_of_differences() -> None:
    roles = [role for role in reference.STREAMLOG_ONLY if not role.startswith("share")]
    options = {option.name: option for role in roles for option in config.describe(role)}
    table = {cells[0].strip("`"): cells for cells in rows("differences-from-kafka.md") if len(cells) == 4}
    for name, kafka_default in reference.KAFKA_DEFAULTS.items():
        assert options[name].default != kafka_default, f"{name} no longer differs from Kafka's default"
        assert name in table, f"{name} is missing from differences-from-kafka.md"
        shown = table[name][2].strip("`").strip('"')
        assert shown.replace("_", "") == str(options[name].default).replace("_", ""), name
    described = {name for name in table if name in options}
    assert described == set(reference.KAFKA_DEFAULTS)


def test_options_that_are_never_read_are_marked_as_having_no_effect() -> None:
    assert "max_in_flight_requests_per_connection" in reference.without_effect("producer")
    assert "linger_ms" not in reference.without_effect("producer")
    assert "log_retention_ms" not in reference.without_effect("cluster"), "read as retention.ms of topics"
    assert "cleanup_policy" not in reference.without_effect("topic")
