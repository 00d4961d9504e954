"""Plan a statement that is valid only if each file of a CSV column is typed by itself.

A column has one type over all files. A statement may have been written for the other reading: it takes a column
for text because one file has only `NO`, or for numbers because only the first file has text. Such a statement
gets that reading instead of an error.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import chain, combinations, islice
from typing import Final

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.parsing.tree_transforms import parts_of

ATTEMPTS_MAX: Final = 64


def with_file_types[T](
    query: syntax.Query, topics: Callable[[], Sequence[TopicSource]], plan: Callable[[], T]
) -> T:
    """Call `plan`. If it fails, try the other reading for as few of the named columns as possible."""
    try:
        return plan()
    except SqlError:
        named = {part.name.upper() for part in parts_of(query) if isinstance(part, syntax.Name)}
        sources = [topic for topic in topics() if topic.disputed_fields]
        fields = sorted(
            {name for topic in sources for name in topic.disputed_fields if name.upper() in named}
        )
        choices = chain.from_iterable(combinations(fields, count) for count in range(1, len(fields)))
        for choice in [*islice(choices, ATTEMPTS_MAX), fields] if fields else ():
            for topic in sources:
                topic.use_file_types(choice)
            with suppress(SqlError):
                return plan()
        for topic in sources:
            topic.use_file_types(())
        raise
