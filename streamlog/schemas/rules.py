"""The decisions of the embedded registry. There is no I/O here.

Each function inspects a `State`. One that changes the registry returns its result together with the records
that make the change, and leaves the state as it is. Error codes are those of Confluent's REST API.

Not implemented: contexts, metadata, tags and rules.
"""

from typing import Final

from msgspec.structs import replace

from streamlog.client.schema_registry import Compatibility, RegisteredSchema, SchemaReference
from streamlog.errors.schemas import (
    IncompatibleSchemaError,
    InvalidSchemaError,
    SchemaNotFoundError,
    SchemaRegistryError,
)
from streamlog.errors.wording import closest
from streamlog.schemas import state as records
from streamlog.schemas.arguments import LATEST, NUMBER_MAX, Candidate, dependencies_of
from streamlog.schemas.formats.parsed import Dependencies, Parsed
from streamlog.schemas.formats.parsing import identity_of, parse, parse_new
from streamlog.schemas.state import Change, State

MODES: Final = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT")
MESSAGES_MAX: Final = 20


def not_permitted(message: str) -> SchemaRegistryError:
    """Create the error for a change that the registry's mode or contents do not allow."""
    return SchemaRegistryError(message, error_code=42205)


# -- reading ---------------------------------------------------------------------------------------------


def history(state: State, subject: str, deleted: bool = False) -> list[RegisteredSchema]:
    """Return a subject's versions in ascending order, which are none if it does not exist."""
    versions = state.subjects.get(subject, {})
    return [versions[number] for number in sorted(versions) if deleted or not versions[number].deleted]


def existing(state: State, subject: str, deleted: bool = False) -> list[RegisteredSchema]:
    """Return the result of `history`. Raise SchemaNotFoundError if it is empty."""
    versions = history(state, subject, deleted)
    if versions:
        return versions
    near = closest(subject, subjects(state)) if len(state.subjects) < 1_000 else None
    hint = (
        "; it was soft-deleted" if subject in state.subjects else f"; did you mean {near!r}?" if near else ""
    )
    raise SchemaNotFoundError(f"subject {subject!r} does not exist{hint}", error_code=40401)


def subjects(state: State, deleted: bool = False) -> list[str]:
    """Return the sorted names of the subjects."""
    found = state.subjects.items()
    return sorted(
        name
        for name, versions in found
        if deleted or not all(version.deleted for version in versions.values())
    )


def version_of(state: State, subject: str, version: int, deleted: bool = False) -> RegisteredSchema:
    """Return one version of a subject. Raise SchemaNotFoundError if it does not exist."""
    found = state.subjects.get(subject, {}).get(version)
    if found is not None and (deleted or not found.deleted):
        return found
    latest = existing(state, subject, deleted)[-1]
    if version == LATEST:
        return latest
    raise SchemaNotFoundError(
        f"subject {subject!r} has no version {version}; its latest is {latest.version}", error_code=40402
    )


def level_of(state: State, subject: str | None) -> str:
    """Return the effective compatibility level."""
    return state.levels.get(subject) or state.levels.get(None, "BACKWARD")


def mode_of(state: State, subject: str | None) -> str:
    """Return the effective mode."""
    default = state.modes.get(None, "READWRITE")
    return default if default == "READONLY_OVERRIDE" else state.modes.get(subject, default)


def referrers(state: State, schemas: list[RegisteredSchema], deleted: bool = False) -> list[RegisteredSchema]:
    """Return the versions that refer to any of some versions, other than those themselves."""
    places = {(schema.subject, schema.version) for schema in schemas}
    return [
        other
        for versions in state.subjects.values()
        for other in versions.values()
        if other.references
        and (deleted or not other.deleted)
        and (other.subject, other.version) not in places
        and any((reference.subject, reference.version) in places for reference in other.references)
    ]


def dependencies(state: State, references: tuple[SchemaReference, ...]) -> Dependencies:
    """Return the schemas that references lead to, including soft-deleted ones."""
    return dependencies_of(references, lambda subject, version: version_of(state, subject, version, True))


def _parsed(state: State, schema: RegisteredSchema) -> Parsed:
    return parse(schema.type, schema.schema, dependencies(state, schema.references))


def _prepared(state: State, candidate: Candidate) -> tuple[Candidate, Parsed]:
    """Parse a schema, and return it in its stored form, in which references name exact versions."""
    references = []
    for name, subject, version in candidate.references:
        try:
            target = version_of(state, subject, version, deleted=version != LATEST)
        except SchemaNotFoundError as error:
            raise InvalidSchemaError(f"the reference {name!r:.200} cannot be resolved: {error}") from None
        if target.type != candidate.type:
            raise InvalidSchemaError(
                f"the reference {name!r:.200} is of type {target.type}, not {candidate.type}"
            )
        references.append(SchemaReference(name, subject, target.version or version))
    parsed = parse_new(candidate.type, candidate.text, dependencies(state, tuple(references)))
    return Candidate(candidate.type, parsed.text, tuple(references)), parsed


def _ids(state: State, subject: str, candidate: Candidate) -> list[int]:
    """Return the ids that a schema in its stored form already has."""
    ids = state.ids_of((candidate.type, identity_of(candidate.type, candidate.text), candidate.references))
    if ids or candidate.type != "PROTOBUF":
        return ids
    # Another registry prints the same file differently.
    latest = [
        schema
        for schema in history(state, subject)[-1:]
        if (schema.type, schema.references) == ("PROTOBUF", candidate.references)
    ]
    return [schema.id for schema in latest if _parsed(state, schema).text == candidate.text]


def lookup(state: State, subject: str, candidate: Candidate, deleted: bool = False) -> RegisteredSchema:
    """Return the version of a subject that has a schema. Raise SchemaNotFoundError if there is none."""
    versions = existing(state, subject, deleted)
    ids = _ids(state, subject, _prepared(state, candidate)[0])
    for schema in reversed(versions):
        if schema.id in ids:
            return schema
    raise SchemaNotFoundError(f"subject {subject!r} does not have this schema", error_code=40403)


# -- compatibility ---------------------------------------------------------------------------------------


def check(state: State, subject: str, candidate: Candidate, version: int | None = None) -> Compatibility:
    """Compare a schema with one version of a subject, or with those that the subject's level selects."""
    candidate, parsed = _prepared(state, candidate)
    versions = history(state, subject)
    if version is None and set(_ids(state, subject, candidate)).intersection(
        schema.id for schema in versions
    ):
        return Compatibility(True)  # registering it would return the existing version
    if version is not None and (versions or version != LATEST):
        versions = [version_of(state, subject, version)]
    return _compared(state, level_of(state, subject), parsed, versions)


def _compared(state: State, level: str, new: Parsed, versions: list[RegisteredSchema]) -> Compatibility:
    direction, _, transitive = level.partition("_")
    messages: list[str] = []
    warnings: list[str] = []
    for schema in () if level == "NONE" else reversed(versions if transitive else versions[-1:]):
        if schema.type != new.type:
            messages.append(f"version {schema.version} is of type {schema.type}, not {new.type}")
            break
        old = _parsed(state, schema)
        try:
            if direction != "FORWARD":
                messages += [
                    f"it cannot read data of version {schema.version}: {problem}"
                    for problem in new.problems(old)
                ]
            if direction != "BACKWARD":
                messages += [
                    f"version {schema.version} cannot read its data: {problem}"
                    for problem in old.problems(new)
                ]
            warnings += new.warnings(old) if schema is versions[-1] else ()
        except RecursionError:
            messages.append(f"its types are nested too deeply to compare with version {schema.version}")
        if messages:
            break
    return Compatibility(not messages, tuple(dict.fromkeys(messages))[:MESSAGES_MAX], tuple(warnings))


# -- changes ---------------------------------------------------------------------------------------------


def _check_writable(state: State, subject: str | None) -> None:
    if mode_of(state, subject).startswith("READONLY"):
        raise not_permitted(
            f"{'the registry' if subject is None else f'subject {subject!r}'} is in read-only mode"
        )


def register(
    state: State, subject: str, candidate: Candidate, id: int | None = None, version: int | None = None
) -> tuple[RegisteredSchema, list[Change]]:
    """Add a version, and return it. Only the mode IMPORT allows choosing `id` and `version`."""
    if subject.startswith(":.") or subject == "__GLOBAL":
        raise SchemaRegistryError(
            f"invalid subject {subject!r}: contexts are not supported", error_code=42208
        )
    candidate, parsed = _prepared(state, candidate)
    ids, every = _ids(state, subject, candidate), history(state, subject, deleted=True)
    live = [registered for registered in every if not registered.deleted]
    for schema in reversed(live):
        if schema.id in ids and id in (None, schema.id) and version in (None, schema.version):
            return schema, []
    _check_writable(state, subject)
    for name, other, number in candidate.references:
        if state.subjects[other][number].deleted:
            raise InvalidSchemaError(f"the reference {name!r:.200} is to a version that has been deleted")
    next_version = (every[-1].version or 0) + 1 if every else 1
    if mode_of(state, subject) == "IMPORT":
        _check_import(state, subject, ids, id, version)
    elif id not in (None, *ids) or version not in (None, next_version):
        raise not_permitted(
            f"subject {subject!r} is not in import mode, so the id and version cannot be chosen"
        )
    else:
        level = level_of(state, subject)
        verdict = _compared(state, level, parsed, live)
        if not verdict:
            raise IncompatibleSchemaError(
                f"the schema is incompatible with subject {subject!r}, whose level is {level}: "
                + "; ".join(verdict.messages),
                messages=verdict.messages,
                subject=subject,
            )
    id = id or (ids[0] if ids else state.id_max + 1)
    if id > NUMBER_MAX:
        raise not_permitted("all schema ids have been used")
    guid = records.guid_of(candidate.text, candidate.references)
    content = state.by_id(id) or RegisteredSchema(id, guid, *candidate)
    schema = replace(content, subject=subject, version=version or next_version)
    superseded = [
        registered
        for registered in every
        if registered.deleted
        and registered.id == id
        and registered.version != schema.version
        and not referrers(state, [registered], True)
    ]
    return schema, [records.stored(schema), *records.removed(superseded)]


def _check_import(state: State, subject: str, ids: list[int], id: int | None, version: int | None) -> None:
    if id is None:
        raise not_permitted(f"subject {subject!r} is in import mode, so the schema needs an id")
    if id in state.uses and id not in ids:
        raise not_permitted(f"the id {id} belongs to another schema")
    taken = state.subjects.get(subject, {}).get(version or 0)
    if taken is not None and taken.id != id:
        raise not_permitted(f"version {version} of subject {subject!r} already has the id {taken.id}")


def delete(
    state: State, subject: str, version: int | None, permanent: bool
) -> tuple[list[int], list[Change]]:
    """Delete a subject or one version, and return the version numbers."""
    _check_writable(state, subject)
    every = existing(state, subject, deleted=True)
    live = [registered for registered in every if not registered.deleted]
    if version is None:
        chosen, what, code = every if permanent else live, f"subject {subject!r}", 40404
    else:
        chosen = [
            (live or every)[-1]
            if version == LATEST and not permanent
            else version_of(state, subject, version, True)
        ]
        what, code = f"version {chosen[0].version} of subject {subject!r}", 40406
    is_soft_deleted = all(registered.deleted for registered in chosen)
    if is_soft_deleted and not permanent:
        raise SchemaNotFoundError(
            f"{what} was already soft-deleted; delete it permanently to remove it", error_code=code
        )
    if permanent and not is_soft_deleted:
        raise SchemaRegistryError(
            f"{what} must be soft-deleted before it is deleted permanently", error_code=code + 1
        )
    if others := referrers(state, chosen, deleted=permanent):
        raise SchemaRegistryError(
            f"{what} is referenced by version {others[0].version} of subject {others[0].subject!r}; delete that first",
            error_code=42206,
        )
    numbers = [registered.version or 0 for registered in chosen]
    if permanent:
        changes = records.removed(chosen)
    elif version is None:
        changes = [records.subject_deleted(subject, numbers[-1])]
    else:
        changes = [records.stored(replace(chosen[0], deleted=True))]
    if not permanent and len(chosen) == len(live):  # the settings end with the subject
        changes += [records.level_set(subject, None)] * (subject in state.levels)
        changes += [records.mode_set(subject, None)] * (subject in state.modes)
    return numbers, changes


def set_level(state: State, subject: str | None, level: str | None) -> tuple[str | None, list[Change]]:
    """Set or remove a compatibility level, and return the one that was set before."""
    _check_writable(state, subject)
    before = state.levels.get(subject)
    return before, [] if before == level else [records.level_set(subject, level)]


def set_mode(
    state: State, subject: str | None, mode: str | None, force: bool
) -> tuple[str | None, list[Change]]:
    """Set or remove a mode, and return the one that was set before."""
    if mode not in (None, *MODES):
        raise SchemaRegistryError(
            f"invalid mode {mode!r:.80}: expected one of {', '.join(MODES)}", error_code=42204
        )
    has_schemas = subjects(state) if subject is None else history(state, subject)
    if mode == "IMPORT" and has_schemas and not force and mode_of(state, subject) != "IMPORT":
        raise not_permitted("the mode IMPORT needs an empty registry or subject, or force=true")
    before = state.modes.get(subject)
    return before, [] if before == mode else [records.mode_set(subject, mode)]
