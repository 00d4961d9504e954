"""Find the records that lack a computed field, because they are older than it. SQL has no class to compute it with."""

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from streamlog.client.declarations.descriptions import declarations_of
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.values.accepted_types import alternatives
from streamlog.values.described_values import UNDECODABLE, decoder_of
from streamlog.values.descriptions import TABLE
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.columns import Columns
lazy from streamlog.sql.typedefs import Block
lazy from streamlog.values.class_changes import matching_record

type Condition = tuple[Sequence[str], Callable[[Block, int], Sequence[int]]]
"""The columns of a condition, and the function that returns the rows of a block that satisfy it."""


class Needs:
    """The values of one source that a pull query needs.

    Attributes:
        names: The names, in upper case, that it uses without allowing for NULL.
        condition: The condition on the rows that it uses, if that is known.
    """

    def __init__(self, query: syntax.Query, source: syntax.TableReference) -> None:
        uses: Counter[str] = Counter()
        tested = set()
        readers = 0
        for part in parts_of(query):
            if isinstance(part, syntax.Name):
                uses[part.name.upper()] += 1
            elif isinstance(part, syntax.IsNull) and isinstance(part.operand, syntax.Name):
                tested.add(part.operand.name.upper())
            elif isinstance(part, syntax.Call) and part.name in ("COALESCE", "IFNULL"):
                uses.subtract(one.name.upper() for one in part.arguments[:-1] if isinstance(one, syntax.Name))
            elif isinstance(part, syntax.TableReference):
                readers += part.name == source.name
        self.names = {name for name, count in uses.items() if count > 0} - tested
        self.condition: Condition | None = None
        self._has_one_reader = readers == 1

    def restrict(self, condition: Condition) -> None:
        """Note the condition of a scan, unless another scan reads the same source."""
        if self._has_one_reader:
            self.condition = condition


class ComputedFields:
    """The top-level computed fields of the class with which a topic was declared last."""

    def __init__(self, cluster: ClusterClients, topic: str) -> None:
        declaration = declarations_of(cluster, topic)[-1:]
        encoding = declaration[0].value if declaration else None
        self._is_table = bool(declaration) and declaration[0].kind == TABLE
        self._types = () if encoding is None else encoding.accepted
        classes = alternatives(self._types[0], self._types) if self._types else ()
        self._names = {name for record in classes for name in record.computed}
        self._decode = decoder_of(encoding) if self._names else None

    def are_complete(self, part: Columns, block: Block) -> bool:
        """Return whether the records have all the computed fields among some decoded columns."""
        return not any(self._lacking(part, block, name) for name in self._names.intersection(block))

    def check(
        self, part: Columns, block: Block, needs: Needs, decode: Callable[[Sequence[str]], Block]
    ) -> None:
        """Raise SqlError if a query needs a field that a record lacks. `decode` gives other columns of the records."""
        for name in sorted(self._names.intersection(block)):
            rows = self._lacking(part, block, name) if name.upper() in needs.names else []
            if rows and needs.condition is not None and name not in needs.condition[0]:
                names, select = needs.condition
                rows = sorted(set(rows).intersection(select(decode(names), len(part))))
            if rows:
                raise self._error(name, part, rows[0])

    def _lacking(self, part: Columns, block: Block, name: str) -> list[int]:
        nulls = [row for row, cell in enumerate(block[name]) if cell is None]
        return [row for row in nulls if part.values and self._lacks(part.values[row], name)]

    def _lacks(self, data: bytes | None, name: str) -> bool:
        with suppress(*UNDECODABLE):
            value: Any = self._decode(data) if data is not None and self._decode else None
            record = matching_record(value, self._types[0], self._types)
            return record is not None and name in record.computed and name not in value
        return False

    def _error(self, name: str, part: Columns, index: int) -> SqlError:
        step = "Compute the value in SQL from the other fields"
        if self._is_table:
            step = "Store it in every row with update_all(lambda key, row: row)"
        return SqlError(
            f"record {part.offsets[index]} of {part.topic}-{part.partition} lacks the computed field {name!r}, because "
            f"it was written without that class. {step}, or use COALESCE({name}, ...)"
        )
