"""Decide whether a store's state can be carried over to a changed definition. This module does no I/O.

    ... → aggregate('sales', orders=count(), revenue=sum_(col.total)) in tumbling(1m, grace=5s), as json

Everything is read from the signature and the arguments in the manifest. These edits keep the state:
another name for the store, aggregates that are added, removed, renamed or reordered, another grace period, and a
longer retention. `upgrade.py` applies them.
"""

import re
from collections import Counter
from collections.abc import Mapping
from typing import Final, NamedTuple

from streamlog.config.durations import duration_ms, format_duration
from streamlog.streams.rows.topology import THEN
from streamlog.streams.rows.windows import TimeWindows, tumbling
from streamlog.streams.steps.aggregates.rearrangement import Rearrangement
from streamlog.streams.tasks.deadlines import FOREVER
from streamlog.streams.tasks.store_signatures import DECODER
lazy from streamlog.streams.deployment.manifest import StorePart
lazy from streamlog.streams.deployment.parts import Parts

_AGGREGATION: Final = re.compile(r"aggregate\('[^']*', (.*?)\)(?: in (\w+\([^()]*\)))?, as .*", re.DOTALL)
_AGGREGATES: Final = re.compile(rf"(?<={THEN})(aggregate\('[^']*').*?(?={THEN}| \+ stream\(|$)", re.DOTALL)
_WINDOW: Final = re.compile(r"\b((?:tumbling|hopping|session|sliding)\([^()]*?)(?:, grace=(\w+))?\)")
_TUMBLING: Final = re.compile(r"tumbling\((\w+)(?:, timezone=(.+))?")
_KEEP: Final = re.compile(r"\bkeep_ms=(\d+|\[[^]]*])")
_GRACE: Final = re.compile(r"\b(?:grace|late|delay)_ms=(\d+|\[[^]]*])")
_LATE: Final = re.compile(r", late='[^']*'")
_ROWS: Final = "value=json(Row)"
"""The argument of the step that `DECODER` matches."""
_TOKEN: Final = re.compile(r"""'(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*"|.""", re.DOTALL)


class StoreChange(NamedTuple):
    """The difference between a store and the one whose state it is to continue.

    Attributes:
        was: The name of that store.
        is_safe: Whether the state is right for the new definition, once it has been upgraded.
        can_accept: Whether the new steps can read the upgraded state.
        offers_accept: Whether they are also known to work with it. Steps that retract rows are not, because they
            must retract exactly what the old steps have added.
        rearrangement: The conversion of the states, if they need one.
        added: The aggregates that start empty.
        is_extended: Whether the state would be right if it were not for those.
        removed: The aggregates whose state is dropped.
        grace_ms: The increase of the grace period, which can be negative.
        kept_ms: How long the old version kept its windows.
        evicted_ms: A time after their start by which it had certainly evicted them.
        earlier_grace_ms: The `grace_period_ms` of the old version, even if its state cannot be kept.
    """

    was: str
    is_safe: bool
    can_accept: bool
    offers_accept: bool
    rearrangement: Rearrangement | None = None
    added: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()
    grace_ms: int = 0
    kept_ms: int = 0
    evicted_ms: int = 0
    earlier_grace_ms: int = 0
    is_extended: bool = False


class _Aggregate(NamedTuple):
    name: str
    """Empty for a single aggregate."""
    call: str
    arguments: str

    def __str__(self) -> str:
        return f"{self.name}={self.call}" if self.name else self.call

    @property
    def function(self) -> str:
        """The name of the aggregate function. `_compare_aggregates` reads it with `getattr`."""
        return self.call.partition("(")[0]


def compare_store(
    parts: Parts, name: str, was: str, before: StorePart, renames: Mapping[str, str]
) -> StoreChange:
    """Compare a store of the program with an earlier one. `renames` maps old names of stores to new ones."""
    change = _compare_definitions(parts, name, was, before, renames)
    return change._replace(earlier_grace_ms=grace_period_ms(was, before))


def _compare_definitions(
    parts: Parts, name: str, was: str, before: StorePart, renames: Mapping[str, str]
) -> StoreChange:
    store = parts.stores[name]
    names = {*renames, *renames.values(), *({name, was} if name != was else ())}
    can_read = before.layout in ("", store.layout)
    old_last, new_last = (
        _AGGREGATION.fullmatch(part.signature.rpartition(THEN)[2]) for part in (before, store)
    )
    ignores_columns = parts.hooks.decodes_used_columns and new_last is not None
    old_steps, new_steps = (_steps(part.signature, names, ignores_columns) for part in (before, store))
    old_items, new_items = (_items(part.arguments, names, ignores_columns) for part in (before, store))
    own = parts.own_arguments[name] if new_last else ""
    new_items -= Counter([own])
    extra = list((old_items - new_items).elements())
    has_same_arguments = not new_items - old_items and len(extra) <= (new_last is not None)
    is_alike = has_same_arguments and _keeps_as_long(before, store)
    is_alike = is_alike and _AGGREGATES.sub(r"\1", old_steps) == _AGGREGATES.sub(r"\1", new_steps)
    follows = bool(parts.tables[name])
    # The rows that a store retracts must not change, and neither must the aggregates in them.
    has_same_rows = is_alike and (
        not follows or old_steps.rpartition(THEN)[0] == new_steps.rpartition(THEN)[0]
    )
    can_work = not follows or (is_alike and store.layout.startswith(("aggregate ", "kept ")))
    if old_last is None or new_last is None:
        can_read = can_read and old_last is new_last
        if parts.hooks.decodes_used_columns:
            can_read = can_read and _projections(before.signature) == _projections(store.signature)
        return StoreChange(was, can_read and has_same_rows, can_read, can_read and can_work)
    if not can_read or _WINDOW.sub(r"\1", old_last[2] or "") != _WINDOW.sub(r"\1", new_last[2] or ""):
        return StoreChange(was, False, False, False)
    change = _compare_aggregates(
        parts, name, old_last[1], extra if has_same_arguments else None, (new_last[1], own)
    )
    return change._replace(
        was=was,
        is_safe=change.is_safe and has_same_rows,
        is_extended=change.is_extended and has_same_rows,
        offers_accept=change.can_accept and can_work and (change.is_safe or not follows),
        grace_ms=sum(_graces(new_last[2] or "")) - sum(_graces(old_last[2] or "")),
        kept_ms=FOREVER if before.is_lasting else int(min(_keeps(before.arguments), default=0)),
        evicted_ms=longest_retention_ms(before),
    )


def _compare_aggregates(
    parts: Parts, name: str, old_calls: str, old_arguments: list[str] | None, current: tuple[str, str]
) -> StoreChange:
    """Find each aggregate's earlier state. Arguments that are not known count as unchanged."""
    old = _parsed(old_calls, current[1] if old_arguments is None else "".join(old_arguments))
    new = _parsed(*current)
    refused = StoreChange(name, False, False, False)
    if len(new) != parts.widths[name]:  # the calls have unbalanced quotes or parentheses
        is_same = old_calls == current[0]
        return StoreChange(name, is_same and "".join(old_arguments or ()) == current[1], is_same, is_same)
    sources: dict[int, int] = {}

    def pair(*fields: str) -> None:
        for position, aggregate in enumerate(new):
            for source, other in enumerate(old):
                is_free = position not in sources and source not in sources.values()
                if is_free and all(getattr(aggregate, field) == getattr(other, field) for field in fields):
                    sources[position] = source

    def unpaired() -> tuple[list[_Aggregate], list[_Aggregate]]:
        return (
            [aggregate for position, aggregate in enumerate(new) if position not in sources],
            [aggregate for source, aggregate in enumerate(old) if source not in sources.values()],
        )

    pair("name", "call", "arguments")
    pair("call", "arguments")
    added, removed = unpaired()
    is_unnamed = not (parts.hooks.names_aggregates and old[0].name and new[0].name)
    is_edited = any(is_unnamed or part.name == other.name for part in added for other in removed)
    if is_edited:
        pair(*([] if is_unnamed else ["name"]), "function")
        added, removed = unpaired()
    affects_others = removed and not parts.hooks.has_independent_aggregates
    gained, lost = (
        tuple(str(each) if parts.hooks.names_aggregates else each.call for each in some)
        for some in (added, removed)
    )
    change = refused._replace(added=gained, removed=lost, is_extended=bool(added) and not is_edited)
    # A new aggregate would retract rows that it has never added.
    if not sources or (name in parts.retracting and (added or affects_others)):
        return change
    rearrangement = Rearrangement(tuple(map(sources.get, range(len(new)))), not old[0].name, not new[0].name)
    is_same = rearrangement == Rearrangement(tuple(range(len(old))), not old[0].name, not old[0].name)
    return change._replace(
        is_safe=not is_edited, can_accept=True, rearrangement=None if is_same else rearrangement
    )


def _parsed(calls: str, arguments: str) -> list[_Aggregate]:
    """Parse the `repr` and the `arguments` of `Aggregates`."""
    items = [item for item in _split(arguments) if not item.startswith("counter=")]
    by_name = {name: text for name, _, text in (item.partition("=") for item in items)}
    aggregates = []
    for item in _split(calls):
        if "=" not in item.partition("(")[0]:
            return [_Aggregate("", calls, ", ".join(items))]
        name, _, call = item.partition("=")
        aggregates.append(_Aggregate(name, call, by_name.get(name, "")[1:-1]))
    return aggregates


def _split(text: str) -> list[str]:
    """Split at the commas outside of strings and brackets."""
    items = [""]
    depth = 0
    for token in _TOKEN.findall(text):
        depth += (token in "([{") - (token in ")]}")
        if token == "," and not depth:
            items.append("")
        else:
            items[-1] += token
    return [item.strip() for item in items if item]


def _without_names(text: str, names: set[str]) -> str:
    for name in names:
        text = text.replace(repr(name), "''").replace(f"move({name})", "move()")
    return text


def _steps(signature: str, names: set[str], ignores_columns: bool) -> str:
    """Return a signature without grace periods, the given names of stores, and optionally the decoded columns."""
    steps = _WINDOW.sub(r"\1)", _without_names(signature, names))
    return DECODER.sub("", steps) if ignores_columns else steps


def _items(arguments: str, names: set[str], ignores_columns: bool) -> Counter[str]:
    """Return the arguments of each step, without retentions and topics for late records."""
    items = _KEEP.sub("keep_ms", _without_names(_LATE.sub("", arguments), names)).split("; ")
    return Counter(item for item in items if item and not (ignores_columns and item == _ROWS))


def _projections(signature: str) -> list[str]:
    """Return the steps of a SQL query that decide which columns its stored rows have."""
    return [step for step in signature.split(THEN) if step.startswith(("batches(", "map(", "flat_map("))]


def _graces(signature: str) -> list[int]:
    return [duration_ms(grace, "grace") if grace else 0 for _, grace in _WINDOW.findall(signature)]


def grace_period_ms(name: str, store: StorePart) -> int:
    """Return how long a store's own step waits for late records, or 0 if its definition does not show that."""
    if of_windows := _graces(store.signature.rpartition(THEN)[2]):
        return of_windows[-1]
    own = "".join(item for item in store.arguments.split("; ") if item.startswith(f"store={name!r}"))
    durations = [int(number) for text in _GRACE.findall(own) for number in re.findall(r"\d+", text)]
    return max((ms for ms in durations if ms < FOREVER), default=0)


def _keeps(arguments: str) -> list[int]:
    return sorted(int(number) for text in _KEEP.findall(arguments) for number in re.findall(r"\d+", text))


def longest_retention_ms(store: StorePart) -> int:
    """Return the longest retention among the steps of a store, or 0 if it evicts nothing by stream time."""
    return 0 if store.is_lasting else max(_keeps(store.arguments), default=0)


def _keeps_as_long(before: StorePart, store: StorePart) -> bool:
    """Return whether no retention has become shorter, except as a result of a shorter grace period."""
    graces = zip(_graces(before.signature), _graces(store.signature), strict=False)
    allowance_ms = max([0, *(old - new for old, new in graces)])
    old_keeps = _keeps(before.arguments)
    new_keeps = _keeps(store.arguments)
    return len(old_keeps) == len(new_keeps) and all(
        new >= old - allowance_ms for old, new in zip(old_keeps, new_keeps, strict=True)
    )


def shortened_retention(before: StorePart, store: StorePart, size_ms: int) -> str | None:
    """Describe a retention that has become too short to keep the state, if there is one."""
    old_keeps = _keeps(before.arguments)
    new_keeps = _keeps(store.arguments)
    if len(old_keeps) != len(new_keeps) or _keeps_as_long(before, store):
        return None
    old, new = next(pair for pair in zip(old_keeps, new_keeps, strict=True) if pair[1] < pair[0])
    if new >= size_ms:  # the recorded retention includes the window itself
        old = old - size_ms
        new = new - size_ms
    return (
        f"its retention was lowered from {format_duration(old)} to {format_duration(new)}, "
        "which deletes the older state"
    )


def aggregates_in(signature: str) -> list[str]:
    """Return the name and the call of each of a store's own aggregates, sorted."""
    last = _AGGREGATION.fullmatch(signature.rpartition(THEN)[2])
    return sorted(map(str, _parsed(last[1], ""))) if last else []


def has_windows(signature: str) -> bool:
    """Return whether a store, or one before it, aggregates in windows."""
    return _WINDOW.search(signature) is not None


def has_other_windows(before: StorePart, store: StorePart) -> bool:
    """Return whether the windows of a store have other bounds than those of an earlier one."""
    old, new = ([bounds for bounds, _ in _WINDOW.findall(part.signature)] for part in (before, store))
    return old != new


def tumbling_windows(store: StorePart) -> TimeWindows | None:
    """Return windows with the same bounds as those of a recorded store, if they are tumbling."""
    windows = _WINDOW.findall(store.signature)
    match = _TUMBLING.fullmatch(windows[-1][0]) if windows else None
    return tumbling(match[1], timezone=match[2]) if match else None


def has_other_columns_only(before: StorePart, store: StorePart) -> bool:
    """Return whether a store of a SQL query differs from an earlier one only in the columns that it decodes."""
    return DECODER.sub("", before.signature) == DECODER.sub("", store.signature)


def is_same_move(parts: Parts, topic: str, before: str) -> bool:
    """Return whether the program can process the records that an earlier definition of a repartition topic wrote."""
    ignores_columns = parts.hooks.decodes_used_columns and topic in parts.partial_moves.values()
    old, new = (
        _KEEP.sub("keep_ms", _steps(text, set(), ignores_columns)) for text in (before, parts.moves[topic])
    )
    if ignores_columns:
        old, new = (text.replace(f"; {_ROWS}", "") for text in (old, new))
    return old == new
