"""Links between applications that are chained by topics, through which watermarks pass.

    web ----> writer --\\
    mobile -> writer ---> clicks ---> reader with windows

Such a topic interleaves the records of several tasks, like a repartition topic, and its readers derive its
watermark in the same way. Only SQL queries have links, because their catalogue lists each topic's writers.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from streamlog.streams.rows.event_time import TimeRule


class Feed(NamedTuple):
    """An input topic that other applications write, or have written.

    Attributes:
        clock: The name under which they commit the time of their output, as this reader measures it.
        writers: The names of those that still exist.
        is_ordered: Whether the records keep the order of a single input partition, and so need no watermark.
    """

    clock: str
    writers: tuple[str, ...]
    is_ordered: bool = False


type Inputs = Mapping[str, Feed | None]
"""The input topics of an application, with None for those that no other application writes."""


class OutputClock(NamedTuple):
    """The event time of an output topic. Without a rule, it is the timestamp of the records."""

    topic: str
    rule: TimeRule | None


class Links(NamedTuple):
    """The position of an application in a chain.

    Attributes:
        feeds: The input topics that other applications write.
        writers: The inputs of all applications upstream. Each one comes after those that it reads from.
        clocks: The output times that other applications follow, by name. They require a single sink.
        tables: The feeds in which a stream looks rows up.
        paused: The writers that lookups do not wait for.
        is_looked_up: Whether another application looks rows up in the output, or in a table computed from it.
    """

    feeds: Mapping[str, Feed] = {}
    writers: Mapping[str, Inputs] = {}
    clocks: Mapping[str, OutputClock] = {}
    tables: frozenset[str] = frozenset()
    paused: frozenset[str] = frozenset()
    is_looked_up: bool = False


NO_LINKS: Final = Links()
