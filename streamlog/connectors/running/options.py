"""Connector options, named after their Kafka Connect equivalents."""

from collections.abc import Callable
from typing import Any

import msgspec

from streamlog.client.handles import name_of
from streamlog.config.durations import in_unit_of
from streamlog.errors import ConfigError
from streamlog.errors.wording import closest
from streamlog.record import Record

_DURATIONS = ("errors_retry_timeout", "errors_retry_delay_max_ms")


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The keyword options of `Worker.source` and `Worker.sink`."""

    transform: Callable[[Record], Record | None] | None = None
    """A function that returns the record to copy in place of its argument, or `None` to drop it."""
    predicate: Callable[[Record], object] | None = None
    """A filter. Only records for which it returns true are copied."""
    errors_tolerance: str | None = None
    """The policy for rejected records: `"none"` fails the connector and `"all"` skips them.

    Defaults to `"all"` if there is a dead-letter topic, and to `"none"` otherwise.
    """
    errors_deadletterqueue_topic_name: str | None = None
    """The dead-letter topic for rejected records. It is created if it does not exist."""
    errors_retry_timeout: int = -1
    """Time to keep retrying an unavailable external system, in milliseconds. -1 means no limit."""
    errors_retry_delay_max_ms: int = 60_000
    """The maximum backoff between attempts. The backoff starts at 300 ms and doubles each time."""
    max_poll_records: int | None = None
    """The maximum number of records passed to a sink in one call. `None` uses the sink's default."""
    parse_logs: bool = False
    """Whether a sink receives log lines as JSON objects with SQL's columns. `transform` sees these objects."""
    schema_registry_url: str | None = None
    """The registry of a sink's records, unless the cluster has its own URL or a subject for their topic."""

    tasks_max: int = 1
    """The number of threads that read a partitioned source, across all workers."""


def parsed(name: str, given: dict[str, Any]) -> Options:
    """Validate the options of connector `name`. Raise `ConfigError` if one is unknown or invalid."""
    given = {option: name_of(value) for option, value in given.items()}
    known = Options.__struct_fields__
    for option, value in given.items():
        if option not in known:
            near = closest(option, known)
            hint = f"did you mean {near!r}?" if near else f"valid options: {', '.join(known)}"
            raise _invalid(name, option, value, hint)
    options = Options(
        **{**given, **{key: in_unit_of("ms", given[key]) for key in _DURATIONS if key in given}}
    )
    for option in ("transform", "predicate"):
        value = getattr(options, option)
        if value is not None and not callable(value):
            raise _invalid(name, option, value, "expected a function that takes a record")
    if not isinstance(options.parse_logs, bool):
        raise _invalid(name, "parse_logs", options.parse_logs, "expected true or false")
    if options.errors_tolerance not in (None, "none", "all"):
        raise _invalid(name, "errors_tolerance", options.errors_tolerance, "expected 'none' or 'all'")
    for option, least in (
        ("errors_retry_timeout", -1),
        ("errors_retry_delay_max_ms", 1),
        ("max_poll_records", 1),
        ("tasks_max", 1),
    ):
        value = getattr(options, option)
        if value is None and option == "max_poll_records":
            continue
        if not isinstance(value, int) or isinstance(value, bool) or value < least:
            raise _invalid(name, option, value, f"expected an integer of at least {least}")
    return options


def _invalid(name: str, option: str, value: object, hint: str) -> ConfigError:
    return ConfigError(
        f"connector {name!r}: {option}={value!r:.80}; {hint}", option=option, value=repr(value)[:80]
    )
