"""Exit codes, and the conversion of exceptions to one-paragraph messages that suggest a next step."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, cast

from streamlog import errors
from streamlog.runtime import platform
from streamlog.runtime.address_space import address_space_hint
from streamlog.storage.ownership import live_owner

OK: Final = 0
FAILED: Final = 1
USAGE: Final = 2
LOCKED: Final = 3
DAMAGED: Final = 4
INTERRUPTED: Final = 130
BROKEN_PIPE: Final = 141
TERMINATED: Final = 143

READ_ONLY_COMMANDS: Final = (
    "consume (without --group), sql, topics list and describe, groups list and describe, groups reset-offsets --dry-run, "
    "queues list and describe, transactions list and describe, quotas list, connect status and offsets, dump, "
    "verify, backup, and mirror (as the source)"
)
_CORRUPTION_ADVICE: Final = (
    "Run `streamlog verify` to list all corruption, or `streamlog restore` to return to a backup"
)


class CommandError(Exception):
    """A command failure whose message is shown to the user."""

    def __init__(self, message: str, exit_code: int = FAILED) -> None:
        super().__init__(message)
        self.exit_code = exit_code


class UsageError(CommandError):
    """An invalid command line."""

    def __init__(self, message: str) -> None:
        super().__init__(message, USAGE)


class Terminated(BaseException):
    """Raised on SIGTERM. It is handled like Ctrl-C but has its own exit code."""


@contextmanager
def about(name: str) -> Iterator[None]:
    """Add `name` to any OSError without a file name, such as one from reading or writing an open file."""
    try:
        yield
    except OSError as error:
        if error.filename is None:
            error.filename = name
        raise


def explain(error: BaseException) -> tuple[int, str]:
    """Return the exit code and the message for an exception."""
    match error:
        case CommandError():
            return error.exit_code, str(error)
        case errors.ClusterLockedError():
            return LOCKED, str(error) if "operation" in error.facts else _locked(error)
        case errors.ConfigError():
            return USAGE, str(error)
        case errors.StaleDirectoryError():
            return FAILED, str(error)
        case errors.NotAStreamlogDirectoryError() | errors.NetworkFileSystemError():
            return FAILED, f"{error}. Use --dir to choose another directory"
        case errors.UnsupportedFormatError() | errors.StoreFullError():
            return FAILED, str(error)
        case errors.DiskFullError():
            return (
                FAILED,
                f"{error}. No existing data was lost; free some disk space and run the command again",
            )
        case errors.CorruptRecordError() if "next_offset" in error.facts:
            return FAILED, _corrupt(error)
        case errors.CorruptStoreError() | errors.CorruptRecordError():
            return FAILED, str(error) if "`streamlog " in str(error) else f"{error}. {_CORRUPTION_ADVICE}"
        case errors.UnknownTopicOrPartitionError():
            return FAILED, f"{error}. Run `streamlog topics list` to see the existing topics"
        case errors.TopicAlreadyExistsError() if "existing" in error.facts:
            return FAILED, _topic_mismatch(error)
        case errors.NonEmptyGroupError():
            return FAILED, f"{error}. Stop its consumers first"
        case errors.StreamlogError():
            return FAILED, str(error) or type(error).__name__
        case OSError():
            return FAILED, os_error(error)
        case MemoryError():
            return FAILED, f"out of memory{address_space_hint()}"
        case _:
            return FAILED, (
                f"unexpected {type(error).__name__}: {error}. This is a bug in streamlog; run the command "
                "again with --debug and "
                "report what it prints"
            )


def os_error(error: OSError) -> str:
    """Format an OSError with its file name and reason."""
    reason = error.strerror or str(error)
    if error.filename is None:
        return reason
    return f"cannot use {os.fsdecode(error.filename)}: {reason}"


def _topic_mismatch(error: errors.TopicAlreadyExistsError) -> str:
    """Explain that a topic exists with settings other than those on the command line."""
    topic, name, value, existing = (error.facts[key] for key in ("topic", "option", "value", "existing"))
    flag = {"partitions": "--partitions", "replication_factor": "--replication-factor"}.get(
        str(name), f"--config {name}"
    )
    if name == "partitions":
        flags = [f"--partitions {value}"] if int(str(value)) > int(str(existing)) else []
    else:
        changes = cast("dict[str, str]", error.facts.get("changes", {}))
        flags = [f"--config {option}={text}" for option, text in changes.items()]
    change = f", or change it with `streamlog topics alter {topic} {' '.join(flags)}`" if flags else ""
    return f"topic {topic!r} already exists with {name}={existing}, not {value}; omit {flag} to use it as it is{change}"


def _corrupt(error: errors.CorruptRecordError) -> str:
    """Explain that a batch is corrupt, and how to skip it or restore a backup."""
    facts = error.facts
    topic, number, after = facts["topic"], facts["partition"], facts["next_offset"]
    cause = "" if error.__cause__ is None else f": {error.__cause__}"
    return (
        f"{topic}-{number} is corrupt at offset {facts['offset']}, up to {facts['last_offset']}{cause}. The rest is "
        f"readable. To skip the corrupt batch, run `streamlog consume {topic} --partition {number} --from {after}`, "
        f"or for a group `streamlog groups reset-offsets GROUP --topic {topic} --partition {number} --to {after}`. "
        f"{_CORRUPTION_ADVICE}"
    )


def _locked(error: errors.ClusterLockedError) -> str:
    process = getattr(error, "process", "")
    host = getattr(error, "host", "")
    owner = f"process {error.pid or '(unknown)'}" + (f" ({process})" if process else "")
    if host and host != platform.host_name():
        owner += f" on {host}"
    current = live_owner(str(error.path))
    if current is not None and current.shared:
        return (
            f"{error.path} is open in {owner}, which serves it, and this command must be its owner. Stop "
            "that process first"
        )
    text = (
        f"{error.path} is open in {owner}, which does not share it, and a directory can have only one owner at "
        "a time. Stop that process, or make it open the directory with shared=True; until then, only the "
        f"read-only commands work: {READ_ONLY_COMMANDS}"
    )
    listener = getattr(error, "listener", "")
    if listener:
        return f"{text}. To write through its listener, use --dir kafka://{listener}"
    return text
