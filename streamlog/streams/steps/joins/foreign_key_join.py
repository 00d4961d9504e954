"""Foreign-key joins, which join each row of the left table with the right row that its value refers to.

    left: order 7 -> {owner: "ann"}      right: ann -> {country: "FI"}      result: order 7 -> (order, ann)

    left --subscribe--> | repartition by foreign key | --match--> | repartition by key | --resolve--> result

Each left row is stored as a subscription in the partition of its right row, so that a change of the right row
updates all left rows that refer to it. When a foreign key changes, the old and the new partition may respond
in any order. Each response therefore carries the version of the left row, and outdated responses are dropped.

A left join includes rows whose foreign key is None. They are sent without a key, and any partition responds.
A result has the later timestamp of its two rows.

Sources: KIP-213, which compares hashes instead of versions; KIP-962.
"""

from collections.abc import Callable, Iterator
from itertools import repeat
from operator import itemgetter
from typing import Any, Final

import msgspec

from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.expressions import ColumnFunction
from streamlog.streams.rows.formats import UNNAMED, Bytes, Format
from streamlog.streams.rows.key_quotes import KeyQuotes
from streamlog.streams.rows.records import OutputRecords
from streamlog.streams.rows.topology import (
    EACH,
    OLDS,
    VALUES,
    Node,
    Operate,
    RepartitionNode,
    StoreSpec,
)
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.evaluation import all_computed, kept
from streamlog.streams.steps.joins.as_of import AsOf
from streamlog.streams.steps.joins.join_keys import KeyEncoder, guard
from streamlog.streams.steps.joins.table_join import SIDES, ValueJoiner, checked_joiner
from streamlog.streams.steps.materialize import materialized
from streamlog.streams.steps.typedefs import AnyTable
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.tasks.task import Task

type Output = list[tuple["bytes | None", Value, int, int]]
"""The key, value, timestamp and position in the batch of each row."""
type PreparedRequest = tuple[tuple[Any, int, Value, bool], "bytes | None", Value, int]
"""A subscription message, its encoded left value, and the right value and its timestamp, or None and -1."""
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[Any]).decode


def join_foreign(
    left: AnyTable,
    word: str,
    right: AnyTable,
    function: object,
    on: object,
    value: object,
    store: str | None = None,
) -> AnyTable:
    """Add a foreign-key `join` or `left_join` to the topology.

    `word` is the method's name, and `store` is the prefix for the names of the join's stores and topics.
    """
    joiner, foreign_key = checked_joiner(function, word), ColumnFunction(on, "on").on_copies()
    program, right = left.program, materialized(right)
    format = (left.value_format or program.format(UNNAMED, "value")).exact
    output_format = program.format(value or UNNAMED, "value")
    result_format = output_format.exact
    name = store or left.program.topology.generated_name(
        f"{left.node.meaning}-{word}-{right.node.meaning}-on-{foreign_key}"
    )

    def spec(part: str) -> StoreSpec:
        return StoreSpec(f"{name}-{part}", program.format("msgpack", "value"), left.key_format)

    subscribe = Node(
        "subscribe",
        [left.node],
        lambda task: SubscriptionSender(
            task, subscribe, foreign_key, not SIDES[word][1], right.key_format, program
        ),
        detail=foreign_key,
        asks=[VALUES, OLDS, EACH],
        store=spec("versions"),
    )
    requests = _repartition(program.add(subscribe), f"{name}-there", format)
    match = Node(
        word,
        [program.add(requests), right.node],
        lambda task: SubscriptionJoin(
            task, match, AsOf(right, task, with_timestamps=True), joiner, SIDES[word][1], format
        ),
        detail=joiner,
        asks=[VALUES, OLDS, EACH],
        store=spec("subscriptions"),
        meets=True,
        arguments=described(value=output_format),
    )
    guard(match, program, [program.key_format(None), right.key_format], right.windows is not None)
    responses = _repartition(program.add(match), f"{name}-back", result_format)
    resolve = Node(
        "resolve",
        [program.add(responses)],
        lambda task: ResponseResolver(task, resolve, result_format),
        asks=[VALUES],
        store=spec("result"),
        is_table=True,
    )

    def results(states: list[Any]) -> list[Any]:
        return [None if state is None else result_format.decode([state[1]])[0] for state in states]

    program.results[f"{name}-result"] = results
    return program.table(program.add(resolve), left.key_format, output_format, results=results)


class SubscriptionSender:
    """The operator that subscribes each left row to its foreign key and cancels its previous subscription.

    It stores the version of each left row, and emits (key, version, left value, whether to respond).
    """

    def __init__(
        self,
        task: Task,
        node: Node,
        foreign_key: ColumnFunction,
        is_left_join: bool,
        format: Format,
        program: ProgramBuilder,
    ) -> None:
        assert node.store is not None
        self._task, self._node, self._foreign_key, self._is_left_join = task, node, foreign_key, is_left_join
        self._versions, self._encode_key = task.store(node.store), KeyEncoder(format)
        self._quotes = KeyQuotes(program, format, task.faults.application)

    def __call__(self, rows: RowBatch) -> RowBatch | None:
        output: Output = []
        new_keys = self._foreign_keys(rows, rows.shown)
        old_keys = self._task.on_olds(self._foreign_keys, rows, rows.olds or [])
        versions = dict(zip(rows.keys, self._versions.entries.values_of(rows.keys), strict=True))
        for key, value, timestamp, position, new, old in zip(
            rows.keys, rows.shown, rows.timestamps, rows.order, new_keys, old_keys, strict=True
        ):
            version = versions[key] = (versions[key] or 0) + 1
            is_keyless = self._is_left_join and new is None and (value is not None or old is None)
            if old is not None and old != new:
                output.append(
                    (old, (key, version, None, new is None and not is_keyless), timestamp, position)
                )
            if new is not None or is_keyless:
                output.append((new, (key, version, value, True), timestamp, position))
        self._versions.put(None, list(versions), list(versions.values()), rows.newest_ms, by_key=versions)
        return _rows(output)

    def _foreign_keys(self, rows: RowBatch, values: list[Value]) -> list[bytes | None]:
        """Return the encoded foreign key of each value, or None if it has none or was skipped."""
        indexes: list[Any] = list(range(len(values)))  # used as keys, to identify the rows that remain
        present = RowBatch(indexes, values, None, rows.timestamps, rows.order).where(
            [value is not None for value in values]
        )
        found: list[bytes | None] = [None] * len(values)
        if len(present):
            (results,), remaining = all_computed(self._task, [self._foreign_key], present, self._node)
            valid: list[Any] = remaining.keys
            for index, key in zip(valid, self._encode_key.column(self._quotes.applied(results)), strict=True):
                found[index] = key
        return found


class SubscriptionJoin:
    """The operator that joins subscriptions with the right table, and emits (version, result).

    It stores [version, left value, timestamp] under [foreign key, key]. A stored subscription may lack the timestamp.
    """

    def __init__(
        self, task: Task, node: Node, right: AsOf, joiner: ValueJoiner, needs_right: bool, format: Format
    ) -> None:
        assert node.store is not None
        self._task, self._node, self._right, self._joiner = task, node, right, joiner
        self._needs_right, self._format = needs_right, format
        self._store_name, self._store = node.store.name, task.store(node.store)
        self._subscribers: dict[bytes, dict[bytes, None]] = {}
        """The store's keys, by foreign key."""
        self._indexed_offset = -1
        self._pairs: list[tuple[Any, int, Value, Value, int, int]] = []
        """The key, version, left value, right value, timestamp and position of each response."""
        self._changed: dict[bytes, Any] = {}

    def __call__(self, requests: RowBatch | None, changes: RowBatch | None) -> RowBatch | None:
        self._index_restored()
        events: list[tuple[int, bool, Any, Any, int]] = []
        if changes:
            events += zip(changes.order, repeat(False), changes.keys, changes.shown, changes.timestamps)
        if requests:
            prepared = self._prepared(requests, changes)
            events += zip(requests.order, repeat(True), requests.keys, prepared, requests.timestamps)
        for position, is_request, foreign_key, value, timestamp in sorted(events, key=itemgetter(0)):
            if is_request:
                self._on_request(foreign_key, value, timestamp, position)
            else:
                self._on_right_change(foreign_key, value, timestamp, position)
        changed, self._changed = self._changed, {}
        if changed:
            newest_ms = max(map(itemgetter(4), events))
            self._store.put(None, list(changed), list(changed.values()), newest_ms, by_key=changed)
        return self._responses() if self._pairs else None

    def _prepared(self, requests: RowBatch, changes: RowBatch | None) -> Iterator[PreparedRequest]:
        """Encode the left values of all requests, and look up the right rows of those that need a response."""
        messages, keys, order = requests.shown, requests.keys, requests.order
        rights: list[Value] = [None] * len(messages)
        right_times = [-1] * len(messages)
        if indexes := [index for index, key in enumerate(keys) if key is not None and messages[index][3]]:
            lookups = [keys[index] for index in indexes], [order[index] for index in indexes], changes
            found = zip(indexes, self._right.values(*lookups), self._right.timestamps(*lookups), strict=True)
            for index, right, right_ms in found:
                if right is not None:
                    rights[index], right_times[index] = right, right_ms
        encoded = self._format.encode([message[2] for message in messages])
        return zip(messages, encoded, rights, right_times, strict=True)

    def _index_restored(self) -> None:
        """Rebuild the index if the store has been restored, which can happen again after a rebalance."""
        restored_offset = self._task.folds[self._store_name].until_offset
        if restored_offset != self._indexed_offset:
            self._indexed_offset, self._subscribers = restored_offset, {}
            for stored_key, _ in self._store.entries.items():
                self._subscribers.setdefault(_decode(stored_key)[0], {})[stored_key] = None

    def _on_request(
        self, foreign_key: bytes | None, request: PreparedRequest, timestamp: int, position: int
    ) -> None:
        (key, version, left, responds), encoded, right, right_ms = request
        if foreign_key is None:
            self._pairs.append((key, version, left, None, timestamp, position))
            return
        stored_key = _encode([foreign_key, key])
        subscribers = self._subscribers.setdefault(foreign_key, {})
        if left is None:
            self._changed[stored_key] = None
            subscribers.pop(stored_key, None)
            if not subscribers:
                del self._subscribers[foreign_key]
        else:
            self._changed[stored_key] = [version, encoded, timestamp]
            subscribers[stored_key] = None
        if responds:
            self._pairs.append((key, version, left, right, max(timestamp, right_ms), position))

    def _on_right_change(self, foreign_key: bytes, right: Value, timestamp: int, position: int) -> None:
        stored_keys = self._subscribers.get(foreign_key)
        if not stored_keys:
            return
        states = [self._changed.get(key) or self._store.entries.get(key) for key in stored_keys]
        lefts = self._format.decode([state[1] for state in states])
        for stored_key, (version, _, *left_ms), left in zip(stored_keys, states, lefts, strict=True):
            key = _decode(stored_key)[1]
            self._pairs.append((key, version, left, right, max([timestamp, *left_ms]), position))

    def _responses(self) -> RowBatch | None:
        """Apply the joiner to the batch's pairs. A pair that the error policy skips gets no response."""
        keys, versions, lefts, rights, timestamps, order = _columns(self._pairs)
        self._pairs = []
        rows = RowBatch(keys, lefts, None, timestamps, order)
        matched = [
            index
            for index, left in enumerate(lefts)
            if left is not None and (rights[index] is not None or not self._needs_right)
        ]
        others = [rights[index] for index in matched]
        found, failed = self._joiner.results(self._task, rows.at(matched), others, self._node)
        results: list[Value] = [None] * len(keys)
        for index, result in zip(matched, found, strict=True):
            results[index] = result
        messages = list(zip(versions, results, strict=True))
        (messages,), rows = kept([messages], rows, {matched[index] for index in failed})
        return rows.with_values(messages) or None


class ResponseResolver:
    """The operator that turns responses into the result table, dropping those about outdated left rows.

    It stores [version, result], even if the result is None, because an outdated response may still arrive.
    """

    def __init__(self, task: Task, node: Node, format: Format) -> None:
        assert node.store is not None
        self._store, self._format = task.store(node.store), format

    def __call__(self, rows: RowBatch) -> RowBatch | None:
        changed: dict[Any, Any] = {}
        changed_ms: dict[Any, int] = {}
        accepted: list[int] = []
        encoded_olds: Bytes = []
        versions, results = _columns(rows.shown)
        states = self._store.entries.values_of(rows.keys)
        columns = rows.keys, versions, self._format.encode(results), rows.timestamps, states
        for index, (key, version, encoded, timestamp, stored) in enumerate(zip(*columns, strict=True)):
            before = changed.get(key, stored)
            if before is None or version >= before[0]:
                changed[key], changed_ms[key] = [version, encoded], timestamp
                accepted.append(index)
                encoded_olds.append(None if before is None else before[1])
        if not changed:
            return None
        self._store.put(
            None, list(changed), list(changed.values()), list(changed_ms.values()), by_key=changed
        )
        updates = RowBatch(rows.keys, results, None, rows.timestamps, rows.order).at(accepted)
        updates.olds = self._format.decode(encoded_olds)
        pairs = zip(updates.olds, updates.shown, strict=True)
        return updates.where([old is not None or new is not None for old, new in pairs]) or None


def _columns(rows: list[Any]) -> list[list[Any]]:
    """Transpose at least one row. `zip(*rows)` would allocate an iterator for each."""
    return [list(map(itemgetter(index), rows)) for index in range(len(rows[0]))]


def _rows(output: Output) -> RowBatch | None:
    if not output:
        return None
    keys, values, timestamps, order = _columns(output)
    return RowBatch(keys, values, None, timestamps, order)


def _repartition(parent: Node, name: str, format: Format) -> RepartitionNode:
    """Return a node that repartitions requests or responses.

    Both are tuples, and the element at half their length is a table value that is encoded with `format`.
    """

    def send(task: Task, topic: str) -> Operate:
        def write(rows: RowBatch) -> None:
            values: Bytes = list(map(_encode, _with_middle(rows.shown, format.encode)))
            task.sends.append(OutputRecords(topic, rows.keys, values, rows.timestamps))

        return write

    def receive(task: Task) -> Operate:
        def read(rows: RowBatch) -> RowBatch:
            messages = [_decode(encoded or b"") for encoded in rows.encoded or []]
            return rows.with_values(_with_middle(messages, format.decode))

        return read

    return RepartitionNode(parent, name, send=send, receive=receive)


def _with_middle(messages: list[Any], convert: Callable[[list[Any]], list[Any]]) -> list[Any]:
    """Convert the element at half the length of each message. All messages have the same length."""
    if not messages:
        return []
    columns = _columns(messages)
    middle = len(columns) // 2
    columns[middle] = convert(columns[middle])
    return list(zip(*columns, strict=True))
