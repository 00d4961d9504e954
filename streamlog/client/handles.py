"""Topic handles, which are accepted in place of a topic's name and bring the formats of `declare_topic`."""

from collections.abc import Callable, Iterable
from typing import Any, Final, Generic, NamedTuple, Never

from streamlog.errors.wording import invalid_argument
from streamlog.record import K_co, V_co
lazy from streamlog.client.serde import Serde


class Deletion[NoneT: None = Never]:
    """The class of `DELETE`. Its type parameter lets a type checker infer that `update` can return None.

    `NoneT` is None if the function can delete its row. With an overload for that, mypy infers Any for a lambda.
    """

    def __reduce__(self) -> str:
        return "DELETE"

    def __repr__(self) -> str:
        return "streamlog.DELETE"


DELETE: Final[Deletion[None]] = Deletion()
"""The result with which the function of `Topic.update` deletes its row."""


class _Omitted:
    def __repr__(self) -> str:
        return "<omitted>"


OMITTED: Final[Any] = _Omitted()
"""The default of an argument whose omission selects everything. None may be a missing value, and must not do that."""


def selection[T](option: str, value: T) -> T | None:
    """Return an argument that selects what a call reads or changes, or None if it is `OMITTED`. Reject None itself."""
    if value is None:
        raise invalid_argument(option, value, "a value; to select all, omit the argument", allowed="not None")
    return None if value is OMITTED else value


class Formats(NamedTuple):
    """The serdes and the kind with which a topic was declared."""

    key: "Serde[Any]"
    value: "Serde[Any]"
    is_table: bool
    check_write: Callable[[], None] | None = None
    """Raises if the topic must not be written through the handle yet."""


declared_tables: Final[set[str]] = set()
"""The names that this process has declared as tables, in any cluster. Other topics cannot have lookups."""


class UnlessDeclared(str):
    """A default format. A declared topic's own format replaces it, but not the same name from the caller."""


DEFAULT_JSON = UnlessDeclared("json")
DEFAULT_BYTES = UnlessDeclared("bytes")


class Handle(Generic[K_co, V_co]):
    """The base class of `streamlog.Topic` and `streamlog.aio.Topic`."""

    __slots__ = ("name", "_formats")

    def __init__(self, name: str, formats: Formats | None) -> None:
        self.name = name
        self._formats = formats


type TopicList = str | Handle | Iterable[str | Handle]
"""One or several topics, each as a name or a handle."""


def name_of[T](topic: Handle | T) -> str | T:
    """Return the name of a handle, and anything else unchanged."""
    return topic.name if isinstance(topic, Handle) else topic


def formats_of(topic: object) -> Formats | None:
    """Return the formats of a declared topic's handle, or None for a name or another handle."""
    return topic._formats if isinstance(topic, Handle) else None


def check_writable(formats: Formats | None) -> None:
    """Raise ConfigError if a declared topic on Kafka would delete its records by default."""
    if formats is not None and formats.check_write is not None:
        formats.check_write()


def listed(topics: Any) -> Any:
    """Return a list for one name, one handle or an iterator, and anything else unchanged.

    A handle must not be taken for several topics, although it is iterable.
    """
    if isinstance(topics, (str, Handle)):
        return [topics]
    return list(topics) if hasattr(topics, "__next__") else topics


def has_formats(topics: object) -> bool:
    """Return whether a result of `listed` includes a declared topic."""
    return isinstance(topics, Iterable) and any(map(formats_of, topics))
