"""Type aliases for the data that the modules of `sql` pass to each other.

The aliases for keys and for the states of aggregates are in `streams/rows/typedefs.py`.
"""

from collections.abc import Hashable, Mapping, Sequence
from typing import Any

import msgspec

type SqlValue = Any
"""A user's value in a column or an expression. None is NULL, and an undeclared column can hold any type."""

type Column = Sequence[SqlValue]
"""The values of one column or expression, with one element for each row."""

type Block = dict[str, Column]
"""Columns by name, all of the same length."""

type RowStruct = msgspec.Struct
"""A row of a persistent or push query, which is an instance of the struct type that `RowSchema` creates."""

type Parameters = Sequence[object]
"""The values of a statement's `?` placeholders, in order."""

type OptionValues = Mapping[str, SqlValue]
"""The validated options of a WITH clause, by name."""

type Fingerprint = Hashable
"""A value that is equal for equivalent syntax trees or relations."""
