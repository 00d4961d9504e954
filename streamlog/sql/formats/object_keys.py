"""Read the record keys of captured and imported tables, which are JSON objects.

    {"id":7}                        a row, if the key columns have exactly these names in any letter case
    {"__table":"orders","id":7}     the same in a topic that several tables share
    {}, {"__table":"orders"}        with a null value, the truncation of the table

A declared table reads the rows of the captured table that has its name, or else those that name no table.
"""

from base64 import b64decode
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from streamlog.errors import SqlError

TABLE: Final = "__table"
_TABLE_START: Final = b'{"__table":"'
_decode: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def has_objects(keys: Iterable[bytes | None]) -> bool:
    """Return False if no key can be an object."""
    return b'{"' in b"".join(filter(None, keys))


def _fields(key: bytes | None) -> dict[str, msgspec.Raw]:
    try:
        return _decode(key) if key and key[:1] == b"{" else {}
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return {}


def key_values(key: bytes | None, names: Sequence[str]) -> list[msgspec.Raw] | None:
    """Return the JSON of each key column, or None unless the key is an object of those columns."""
    fields = _fields(key)
    if len(fields) > len(names):
        fields.pop(TABLE, None)
    if len(fields) != len(names):
        return None
    if list(fields) == names:
        return list(fields.values())
    upper = {name.upper(): value for name, value in fields.items()}
    values = [upper[name.upper()] for name in names if name.upper() in upper]
    return values if len(values) == len(names) else None


def unwrapped(key: bytes | None, names: Sequence[str], is_json: bool, is_binary: bool) -> bytes | None:
    """Convert an object to a JSON array, or to its only value. That is plain text or bytes unless `is_json`."""
    values = key_values(key, names)
    if values is None:
        return key
    if len(values) > 1:
        return msgspec.json.encode(values)
    value = bytes(values[0])
    if value[:1] == b'"' and not is_json:
        with suppress(ValueError, msgspec.DecodeError):
            text = msgspec.json.decode(value, type=str)
            return b64decode(text, validate=True) if is_binary else text.encode()
    return None if value == b"null" else value


def table_of(key: bytes | None) -> str:
    """Return the table that a key names, or an empty string."""
    name = _fields(key).get(TABLE) if key and key.startswith(_TABLE_START) else None
    return "" if name is None else bytes(name)[1:-1].decode(errors="replace")


def truncation_of(table: str) -> bytes:
    """Return the key of the record that truncates a result of `table_of`."""
    return b'%b%b"}' % (_TABLE_START, table.encode()) if table else b"{}"


def are_of_one_table(keys: Iterable[bytes]) -> bool:
    """Return whether no key names its table or truncates one."""
    truncation = truncation_of("")
    return not any(key == truncation or key.startswith(_TABLE_START) for key in keys)


def selected_table(
    name: str, columns: Sequence[str], batches: Iterable[Sequence[bytes | None]]
) -> str | None:
    """Return the `table_of` the keys that a declaration reads, or None if it reads all keys as they are.

    Raises:
        SqlError: The keys name several tables, and none is called `name`.
    """
    if TABLE in map(str.lower, columns):
        return None
    tables: set[str] = set()
    for keys in filter(has_objects, batches):
        for key in keys:
            if (table := table_of(key)) not in tables and key_values(key, columns):
                tables.add(table)
    matches = [table for table in tables if name.upper() in (table.upper(), table.rpartition(".")[2].upper())]
    if matches or "" in tables:
        return min(sorted(matches), key=len, default="")
    if tables:
        raise SqlError(
            f"the topic of table {name} is shared by captured tables with other names: {', '.join(sorted(tables))}. "
            f"Name it after one of them, or add the column {TABLE} STRING PRIMARY KEY to read the rows of all",
            is_mistake=True,
        )
    return None
