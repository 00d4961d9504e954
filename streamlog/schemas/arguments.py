"""Validate the arguments that the embedded and the remote registry both take."""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from streamlog.client.schema_registry import References, RegisteredSchema, SchemaReference
from streamlog.errors.schemas import InvalidSchemaError, SchemaNotFoundError, SchemaRegistryError
from streamlog.schemas.formats.parsed import Dependencies, dumped
from streamlog.schemas.formats.parsing import TYPES, check_text

LEVELS: Final = (
    *("BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE", "NONE"),
)
LATEST: Final = -1
NUMBER_MAX: Final = 2**31 - 1
SUBJECT_CHARS_MAX: Final = 500
REFERENCES_MAX: Final = 200
"""The number of schemas that one may depend on, directly or indirectly."""
_NOT_IN_SUBJECTS: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
"""Control characters and surrogates. The subjects of other registries can have any other character."""


class Candidate(NamedTuple):
    """A schema as a client has given it."""

    type: str
    text: str
    references: tuple[SchemaReference, ...] = ()


def candidate_of(schema: object, type: object, references: References) -> Candidate:
    """Normalize the arguments that describe a schema. Raise InvalidSchemaError if they are malformed."""
    if not isinstance(type, str) or type.upper() not in TYPES:
        raise InvalidSchemaError(f"invalid schema type {type!r:.60}: expected one of {', '.join(TYPES)}")
    if isinstance(schema, (Mapping, list)):
        try:
            schema = dumped(dict(schema) if isinstance(schema, Mapping) else schema)
        except (TypeError, ValueError, RecursionError) as error:
            raise InvalidSchemaError(f"the schema cannot be written as JSON: {error}") from None
    check_text(schema)
    return Candidate(type.upper(), str(schema).removeprefix("\ufeff"), references_of(references))


def references_of(references: References) -> tuple[SchemaReference, ...]:
    """Normalize references that are given as tuples or dicts."""
    try:
        listed = [
            SchemaReference(**reference) if isinstance(reference, Mapping) else SchemaReference(*reference)
            for reference in references
        ]
        if all(
            tuple(map(type, reference)) == (str, str, int) and reference.name.isprintable()
            for reference in listed
        ):
            return tuple(listed)
    except TypeError:
        pass
    raise InvalidSchemaError(
        f"invalid references {references!r:.200}: expected a name, subject and version for each"
    )


def checked_subject(subject: object) -> str:
    """Return a subject's name. Raise SchemaRegistryError if it cannot be one."""
    if (
        not isinstance(subject, str)
        or not 0 < len(subject) <= SUBJECT_CHARS_MAX
        or _NOT_IN_SUBJECTS.search(subject)
    ):
        raise SchemaRegistryError(
            f"invalid subject {subject!r:.80}: expected 1 to {SUBJECT_CHARS_MAX} printable characters",
            error_code=42208,
        )
    return subject


def checked_version(version: Any) -> int:
    """Return a version number, or `LATEST`. Raise SchemaRegistryError if it is neither."""
    if version in ("latest", "-1", LATEST):
        return LATEST
    number = (
        int(version) if isinstance(version, str) and version.isdecimal() and len(version) < 12 else version
    )
    if type(number) is not int or not 1 <= number <= NUMBER_MAX:
        raise SchemaRegistryError(
            f"invalid version {version!r:.80}: expected 'latest' or an integer from 1 to {NUMBER_MAX}",
            error_code=42202,
        )
    return number


def checked_level(level: object) -> str:
    """Return a compatibility level in uppercase. Raise SchemaRegistryError if it is unknown."""
    if not isinstance(level, str) or level.upper() not in LEVELS:
        raise SchemaRegistryError(
            f"invalid compatibility level {level!r:.80}: expected one of {', '.join(LEVELS)}",
            error_code=42203,
        )
    return level.upper()


def dependencies_of(
    references: tuple[SchemaReference, ...], get: Callable[[str, int], RegisteredSchema]
) -> Dependencies:
    """Collect the schemas that references lead to. Raise InvalidSchemaError if one is missing."""
    found: dict[SchemaReference, str] = {}
    seen: set[SchemaReference] = set()

    def visit(reference: SchemaReference) -> None:
        if reference in seen:
            return
        seen.add(reference)
        if len(seen) > REFERENCES_MAX:
            raise InvalidSchemaError(f"the schema depends on more than {REFERENCES_MAX} others")
        try:
            schema = get(reference.subject, reference.version)
        except SchemaNotFoundError as error:
            raise InvalidSchemaError(
                f"the reference {reference.name!r:.200} cannot be resolved: {error}"
            ) from None
        for inner in schema.references:
            visit(inner)
        found[reference] = schema.schema

    for reference in references:
        visit(reference)
    return tuple((reference.name, text) for reference, text in found.items())
