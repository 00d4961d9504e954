"""Convert the states of a GROUP BY that earlier versions of the rules have stored.

    Change                                 Earlier state      Current state
    a time that can have a zone is stored  2                  [2,"2026-01-05T10:00:00"]
    a grouping value is read from the key  ["/cart",2]        2
    a duration is ordered by its length    ["PT9S",1]         ["p50000009 str PT9S",1]
    a sum with a literal is exact          [11.25,1]          ["11.25",1]
    distinct decimals are numbers          [["7.50"],1]       the same with a Decimal

The aggregates of a query keep their names, so the recorded signature shows where each part of a state was.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from streamlog.sql import syntax
from streamlog.sql.functions import comparable_forms as forms
from streamlog.sql.functions.identity import storable
from streamlog.sql.persistent.common.exact_aggregates import TypedAggregate
from streamlog.sql.persistent.common.group_states import GroupAggregates
from streamlog.sql.typedefs import SqlValue
from streamlog.streams.for_sql.aggregates import Aggregates, AggregateState

_PART: Final = re.compile(r", (?:(a\d+|g0|group\d*|n)=)([\w ]+)\(")
"""The name and the function of an aggregate in a signature."""
_FORMS: Final = (
    forms.WITH_ORDER,
    forms.WITH_TIME_ORDER,
    forms.DURATION_ORDER,
    forms.DECIMAL_ORDER,
    forms.TIME_ORDER,
)
"""The functions that give an argument a comparable form."""


class StateConverter:
    """The conversion of one store's states and partials.

    Attributes:
        is_possible: False if a state lacks something that only the rows of its group have.
        may_change_values: Whether states can need a conversion although the signature is the same.
        of_members: Over a table, the conversion of the values that each aggregate has, by its position.
    """

    def __init__(self, aggregates: Aggregates, signature: str) -> None:
        """Compare the aggregates with the last step of their recorded signature."""
        assert isinstance(aggregates, GroupAggregates)
        self._aggregates, self._groups = aggregates, aggregates.groups
        names = self._groups.names
        functions = {
            "group" if name == "g0" else name: function for name, function in _PART.findall(signature)
        }
        self._old_names = list(functions)
        """Empty if the state was a single count."""
        self._counter = names[self._groups.counter]
        self._parts = dict(zip(names, aggregates.parts, strict=True))
        self._replaced = {
            name
            for name, part in self._parts.items()
            if name.startswith("a") and functions.get(name, part.name) != part.name
        }
        """The aggregates that now have another kind of state, such as the exact sums of a table."""
        converts = {
            position: _comparable(call.arguments, signature)
            for position, call in enumerate(self._groups.calls)
        }
        forms_by_position = {position: convert for position, convert in converts.items() if convert}
        self.of_members = forms_by_position if aggregates.is_table else {}
        self._forms = (
            {} if aggregates.is_table else {names[at]: convert for at, convert in forms_by_position.items()}
        )
        self._numbers = {
            name: _without_floats if isinstance(self._parts[name], TypedAggregate) else _as_decimals
            for name, call in zip(names, self._groups.calls, strict=False)
            if (call.about.name in ("SUM", "AVG") and isinstance(self._parts[name], TypedAggregate))
            or (
                call.about.name == "COUNT_DISTINCT"
                and call.types[0].name == "DECIMAL"
                and not aggregates.is_table
            )
        }
        """The aggregates of decimals whose states can have them in another form."""
        self.may_change_values = bool(self._numbers)
        self.is_possible = not self._replaced

    def converted(self, key: bytes, state: AggregateState) -> AggregateState:
        """Return the current form of a group's state or partial."""
        parts = self._by_name(key, state)
        for name, convert in self._forms.items():
            part, old = self._parts[name], parts[name]
            if old is not None:  # The values of a list, as for TOPK, must be sorted again.
                parts[name] = part.gather(list(map(convert, old))) if part.holds == 2 else convert(old)
        for name, convert in self._numbers.items():
            parts[name] = convert(parts[name])
        return self._state(parts)

    def emptied(self, key: bytes, state: AggregateState) -> AggregateState:
        """Return the current form of a state if its group has no rows, or else None."""
        parts = self._by_name(key, state)
        if parts[self._counter] != 0:
            return None
        for name in self._replaced:
            parts[name] = None if parts[name] is None else self._parts[name].gather([])
        return self._state(parts)

    def _by_name(self, key: bytes, state: AggregateState) -> dict[str, Any]:
        old = dict(zip(self._old_names, state, strict=True)) if self._old_names else {self._counter: state}
        old.setdefault(self._counter, 1)  # This only marks the group of a stream as present.
        missing = {name: column for column, name in self._groups.stored.items() if name not in old}
        if missing:
            from_key = self._groups.grouping_values(key)
            old |= {name: storable(from_key[column])[0] for name, column in missing.items()}
        return {name: old.get(name) for name in self._parts}

    def _state(self, parts: dict[str, Any]) -> AggregateState:
        return parts[self._counter] if self._aggregates.is_single else list(parts.values())


def _without_floats(state: AggregateState) -> AggregateState:
    if isinstance(state, (list, tuple)):
        return list(map(_without_floats, state))
    return repr(state) if isinstance(state, float) else state


def _as_decimals(state: AggregateState) -> AggregateState:
    """Convert the strings in a list of distinct values, which `streams` will turn into a count."""
    if not isinstance(state, (list, tuple)):
        return state
    return [forms.decimal_of(value) if isinstance(value, str) else value for value in state]


def _comparable(arguments: Sequence[syntax.Expression], signature: str) -> Callable[[Any], Any] | None:
    """Return the function that gives the arguments of an aggregate their comparable forms, if the state lacks them."""
    converts = [_form(argument, signature) for argument in arguments]
    if not any(converts):
        return None

    def of_row(row: Any) -> Any:
        values = row if len(converts) > 1 else [row]
        found = [
            value if convert is None else convert(value)
            for convert, value in zip(converts, values, strict=True)
        ]
        return found if len(converts) > 1 else found[0]

    return of_row


def _form(argument: syntax.Expression, signature: str) -> Callable[[SqlValue], SqlValue] | None:
    if isinstance(argument, syntax.MakeStruct):
        convert = _form(dict(argument.fields).get(forms.SORT_FIELD, syntax.Literal(None)), signature)
        return convert and (lambda row: row | {forms.SORT_FIELD: convert(row[forms.SORT_FIELD])})
    is_form = (
        isinstance(argument, syntax.Call) and argument.name in _FORMS and f"{argument.name}(" not in signature
    )
    return forms.INTERNAL[argument.name][0] if is_form and isinstance(argument, syntax.Call) else None
