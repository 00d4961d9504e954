"""Results that a release got wrong, and what they are now. Nothing else may be listed here.

A new warning is a correction if the result that it reports is wrong or at risk.
"""

from __future__ import annotations

from typing import NamedTuple


class Correction(NamedTuple):
    """A change to recorded results. The rest of each result is still compared."""

    results: str
    """A regular expression for `PROGRAM/DIRECTORY/RESULT`, as a failed test prints it."""
    old: str
    """A regular expression for the wrong part of a line. A line that becomes empty is removed."""
    new: str
    reason: str


class NewWarning(NamedTuple):
    """A warning that a release did not log."""

    runs: list[str]
    """Each `PROGRAM/DIRECTORY` that must log it."""
    name: str
    subjects: list[str]
    reason: str


def topics(*names: str) -> list[str]:
    return [f"topic {name!r}" for name in names]


CORRECTIONS: dict[str, list[Correction]] = {
    "f7d9e60a": [
        Correction(
            "formats/.*/(dataclass|secret) in Arrow",
            r"""'"(PT2700S|\*+)"'(?=[,}])""",
            r"'\1'",
            "text had JSON quotes around it, unlike in SQL and sinks",
        ),
        Correction(
            "sql-(aggregates|joins)/new/.* values",
            r'("(placed|received)":"[^"]*)',
            r"\1Z",
            "a new query wrote an aware time without its zone",
        ),
        Correction(
            "sql-outputs/new/create never", "accepted", "SqlError", "the class can read none of its rows"
        ),
        Correction("sql-outputs/new/never bytes", ".+", "", "the query is rejected"),
    ]
}
"""By release."""

SUBCLASS = NewWarning(
    ["writers/new", "writers/stored", "queues/new", "queues/stored"],
    "subclass-fields-dropped",
    ["class SignedNote"],
    "readers get the base class, without the signature",
)
LOOSE_RUNS = [
    f"loose-values-in-{reader}/{directory}" for reader in ("sql", "sinks") for directory in ("new", "stored")
]
NEW_WARNINGS: dict[str, list[NewWarning]] = {
    "1fc93dee": [
        SUBCLASS,
        NewWarning(
            LOOSE_RUNS, "subclass-fields-dropped", ["class GiftLine"], "the class does not read its own field"
        ),
        NewWarning(
            LOOSE_RUNS,
            "value-changes-when-read",
            topics("bytes_for_text", "integer_keys"),
            "bytes are read back as base64, and integer keys as strings",
        ),
    ],
    "6f77554a": [SUBCLASS],
    "f7d9e60a": [
        SUBCLASS,
        NewWarning(
            ["formats/new", "formats/stored"],
            "value-changes-when-read",
            topics("of_secret"),
            "the password is read back as asterisks",
        ),
        NewWarning(
            ["declarations/new"],
            "class-cannot-read-topic",
            topics("fewer_choices0", "narrowed0", "required0", "to_enum0"),
            "the changed class fails on the stored record",
        ),
        NewWarning(
            ["declarations/stored"],
            "class-cannot-read-topic",
            topics("fewer_choices1", "narrowed1", "required1", "to_enum1"),
            "the changed class fails on the stored record",
        ),
        NewWarning(
            ["sql-outputs/stored"],
            "row-may-not-fit",
            topics("never", "notes", "signed"),
            "a row lacks the required text",
        ),
        NewWarning(
            ["stream-joins/new", "stream-joins/stored"],
            "computed-key-as-text",
            ["application 'joins', rekey"],
            "the function gets a UUID and a date as strings",
        ),
        NewWarning(
            ["sinks/new", "sinks/stored"],
            "export-omits-key",
            topics("customers"),
            "the JSON Lines do not say whose rows they are",
        ),
        NewWarning(
            ["sinks/stored"],
            "export-keeps-history",
            topics("customers"),
            "the files have two versions of a customer",
        ),
        NewWarning(
            ["sources/stored"],
            "row-may-not-fit",
            topics("declared_csv", "declared_jsonl", "declared_keyed", "declared_query", "declared_tables"),
            "a row lacks the required price",
        ),
    ],
}
"""By release."""
