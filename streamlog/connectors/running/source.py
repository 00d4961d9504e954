"""The interface between a source connector and its source, and the adapter for users' functions and objects."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol

from streamlog.connectors.running.destination import Destination
from streamlog.connectors.running.positions import Position
from streamlog.record import NO_TIMESTAMP, Record

type Batch = tuple[list[Record], Position]
type SourceFunction = Callable[[Any], Iterable[Batch]]


class Deletions(list[Record]):
    """A batch of tombstones whose keys were read from the topic, and so must not be converted again."""


class LocatesRecords(Protocol):
    """A source that can locate its records in the input."""

    def may_exceed(self, size: int) -> bool:
        """Return whether a value in the current batch may be larger than `size` bytes."""

    def origin(self, record: Record) -> str:
        """Return the location of a record of the current batch, such as a file name and line number."""


class Source:
    """The base class of sources."""

    topic_config: Mapping[str, str] | None = None
    """The options of the topics that the connector creates."""
    names_topics = False
    """Whether each record specifies its own topic."""
    has_own_schedule = False
    """Whether the source decides when to do any work, so that a slow poll does not delay the next one."""
    is_provisional = False
    """Whether a retry would fetch the latest batch again, so that it resets neither the backoff nor the timeout."""
    closes_when_paused = False
    """Whether pausing closes the iterator of batches. Resuming then calls the source again."""
    needs_conversion = True
    """Whether the connector converts the rows for a declared topic. Otherwise the source is responsible."""
    has_cells = False
    """Whether the fields of the rows are text, as in a CSV file."""
    awaits_first_rows = False
    """Whether its first rows are an import even if it had none at first. Otherwise they have been added since."""
    reporter: LocatesRecords | None = None
    """The object that names the origin of a rejected record, if that is known."""
    destination: Destination | None = None
    """The connector's topics. It is None if the source is called by a user's function."""

    def __call__(self, position: Any) -> Iterable[Batch]:
        """Yield batches, resuming after the stored position. An empty one means that no data is available."""
        raise NotImplementedError

    def attach(self, destination: Destination) -> None:
        """Prepare to write to a connector's topics. This precedes each call."""
        self.destination = destination

    def is_import(self, records: list[Record]) -> bool:
        """Return whether a batch can be part of a first import, whose rows existed before they were read."""
        return records[0].timestamp == NO_TIMESTAMP

    def expects_more(self) -> bool:
        """Return whether a run that stops at the end should poll again, although the last batch was empty."""
        return False

    def report_unread(self) -> None:
        """Warn about input that is left for a later run. This is called when the connector finishes."""

    def check_complete(self) -> None:
        """Raise `ConnectorError` if the finished run has left out a file or table, so that the others could continue."""


class CustomSource(Source):
    """A user's function or object. Any members of `Source` that it has replace the defaults."""

    needs_conversion = False
    _MEMBERS = (
        "topic_config",
        "names_topics",
        "has_own_schedule",
        "closes_when_paused",
        "expects_more",
        "report_unread",
    )

    def __init__(self, source: Any) -> None:
        self._function = source
        vars(self).update({name: getattr(source, name) for name in self._MEMBERS if hasattr(source, name)})

    @property
    def is_provisional(self) -> bool:  # type: ignore[override]
        return getattr(self._function, "is_provisional", False)

    def __call__(self, position: Any) -> Iterable[Batch]:
        batches: Iterable[Batch] = self._function(position)
        return batches

    def is_import(self, records: list[Record]) -> bool:
        return False

    def attach(self, destination: Destination) -> None:
        destination.is_transformed = True
        destination.describe(destination.topic)
        attach = getattr(self._function, "attach", None)
        if attach and isinstance(getattr(attach, "__self__", None), Source):  # it wraps a built-in source
            attach(destination)


def as_source(source: object) -> Source:
    """Return a built-in source unchanged, and adapt any other."""
    return source if isinstance(source, Source) else CustomSource(source)
