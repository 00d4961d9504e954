"""Convert the changes of a windowed table to records whose values include the window's start and end.

/cart@60000: 3  -->  /cart: WindowValue(start_ms=60000, end_ms=120000, value=3)
"""

from streamlog.errors import ConfigError
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.topology import EACH, VALUES, Node, Operate
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.rows.windows import Windows, WindowValue
from streamlog.streams.steps.typedefs import AnyTable
from streamlog.streams.tasks.store import WINDOW_MARK
lazy from streamlog.streams.stream import Stream
lazy from streamlog.streams.tasks.task import Task


def window_values(table: AnyTable) -> Stream[Value, WindowValue]:
    """Add `table.to_stream(windows=True)` to the topology."""
    windows = table.windows
    if windows is None:
        raise ConfigError(
            f"to_stream(windows=True): {table!r:.200} has no windows; use to_stream() without arguments",
            option="windows",
            value=True,
            allowed="True only for a windowed table",
        )

    def open(task: Task) -> Operate:
        def operate(rows: RowBatch) -> RowBatch:
            pairs = [
                _split(key or b"", value, windows) for key, value in zip(rows.keys, rows.shown, strict=True)
            ]
            return RowBatch(
                [key for key, _ in pairs], [value for _, value in pairs], None, rows.timestamps, rows.order
            )

        return operate

    node = Node("to_stream", [table.node], open, detail="windows", asks=[VALUES], passes=[EACH])
    return table.program.stream(table.program.add(node), table.key_format, None)


def _split(windowed_key: bytes, value: Value, windows: Windows) -> tuple[bytes, WindowValue]:
    """Split `key@start` or `key@start-end` into the plain key and a `WindowValue`."""
    key, _, span = windowed_key.rpartition(WINDOW_MARK)
    start, _, end = span.partition(b"-")
    start_ms = int(start)
    if windows.calendar is not None:
        return key, WindowValue(start_ms, windows.end_ms(start_ms), value)
    return key, WindowValue(start_ms, int(end) if end else start_ms + windows.size_ms, value)
