"""Type aliases for the data that the modules of `sql` pass to each other.

The aliases for keys and for the states of aggregates are in `streams/rows/typedefs.py`.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import Any, TypeAlias

import msgspec

SqlValue: TypeAlias = Any
"""A user's value in a column or an expression. None is NULL, and an undeclared column can hold any type."""

Column: TypeAlias = Sequence[SqlValue]
"""The values of one column or expression, with one element for each row."""

Block: TypeAlias = dict[str, Column]
"""Columns by name, all of the same length."""

RowStruct: TypeAlias = msgspec.Struct
"""A row of a persistent or push query, which is an instance of the struct type that `RowSchema` creates."""

Parameters: TypeAlias = Sequence[object]
"""The values of a statement's `?` placeholders, in order."""

OptionValues: TypeAlias = Mapping[str, SqlValue]
"""The validated options of a WITH clause, by name."""

Fingerprint: TypeAlias = Hashable
"""A value that is equal for equivalent syntax trees or relations."""
