"""The errors of the schema registry. Import them from `streamlog.errors`."""

from collections.abc import Sequence

from streamlog.errors.protocol import StreamlogError


class SchemaRegistryError(StreamlogError, RuntimeError):
    """The schema registry rejected a request. `error_code` is the code of its REST API, such as 42206."""

    error_code: int = 50001


class InvalidSchemaError(SchemaRegistryError, ValueError):
    """A schema cannot be parsed, exceeds a limit, or refers to something that is not among its references."""

    error_code = 42201


class IncompatibleSchemaError(SchemaRegistryError, ValueError):
    """A schema violates its subject's compatibility level. `messages` names each field and rule."""

    error_code = 40901
    messages: Sequence[str] = ()


class SchemaNotFoundError(SchemaRegistryError, LookupError):
    """The subject, version or schema does not exist in the registry."""

    error_code = 40403


class SchemaRegistryUnavailableError(SchemaRegistryError, retriable=True):
    """The schema registry could not be reached, even after retrying. No record is skipped because of it."""

    error_code = 50003


def is_denied(error: SchemaRegistryError) -> bool:
    """Return whether a remote registry rejected a request because of the credentials or its read-only mode."""
    return bool(error.facts.get("is_denied"))


def is_fault_of_record(error: BaseException) -> bool:
    """Return whether an error policy may skip the record that was being processed when `error` was raised.

    A failure of the registry, a missing extra, unreadable state or a mistake in the program affects valid records, so
    it must stop the processing.
    """
    return not (isinstance(error, SchemaRegistryError) or is_mistake(error)) and not (
        isinstance(error, StreamlogError) and ("extra" in error.facts or "is_state" in error.facts)
    )


def is_mistake(error: BaseException) -> bool:
    """Return whether an error was raised with `is_mistake=True`, because the program is wrong whatever the record is.

    It ends a run without a retry. The record is not committed, and a job does not use an attempt.
    """
    # Serdes wrap it to name the record.
    cause = error.__cause__ if isinstance(error, StreamlogError) else None
    return "is_mistake" in vars(error) or (cause is not None and is_mistake(cause))


def as_mistake(error: Exception) -> Exception:
    """Mark an existing error of any class as a mistake in the program, and return it."""
    vars(error)["is_mistake"] = True
    return error
