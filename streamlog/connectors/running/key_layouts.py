"""Give equal JSON keys one spelling, for the sinks that store a key as text.

A key's fields get the order and spacing of the first key that had those fields, and `key_forms.py` stores them.
If all keys of a topic are written alike, they therefore keep their bytes.
"""

from itertools import islice
from typing import Final

import msgspec

from streamlog.connectors.running.key_forms import KeyForms, Layout
from streamlog.connectors.running.schema_headers import KeyVersions, key_versions, with_key_versions
lazy from streamlog.record import Record

_decode: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_STORED_MAX: Final = 1_000
"""The number of stored layouts, for keys whose fields vary freely."""


class KeyLayouts:
    """The layouts of the keys in the topics of one sink."""

    def __init__(self, forms: KeyForms) -> None:
        self._forms = forms
        self._layouts: dict[str, dict[frozenset[str], Layout]] = {}

    def aligned(self, records: list[Record]) -> list[Record]:
        """Return the records, in which a key that is a JSON object has the layout of its topic."""
        aligned = [
            self._aligned(record) if record.key and record.key[0] == 0x7B else record for record in records
        ]
        for topic, layouts in self._layouts.items():
            self._forms.of(topic).layouts = list(islice(layouts.values(), _STORED_MAX))
        return aligned

    def _aligned(self, record: Record) -> Record:
        if record.topic not in self._layouts:
            self._layouts[record.topic] = self._first_layouts(record.topic)
        key = _respelled(record.key, self._layouts[record.topic])
        if key is record.key:
            return record
        versions = key_versions(record) or KeyVersions([record.key.decode()])
        if key.decode() in versions.spellings:
            return record
        spellings = [*versions.spellings]
        spellings.insert(spellings.index(record.key.decode()), key.decode())
        return with_key_versions(record, key, msgspec.structs.replace(versions, spellings=spellings))

    def _first_layouts(self, topic: str) -> dict[frozenset[str], Layout]:
        layouts = {frozenset(layout[0]): layout for layout in self._forms.of(topic).layouts}
        for record in self._forms.oldest(topic):
            _respelled(record.key or b"", layouts)
        return layouts


def _respelled(key: bytes, layouts: dict[frozenset[str], Layout]) -> bytes:
    """Return JSON with its objects in their known layouts, and note new ones. If it has them, return `key` itself."""
    if key[:1] != b"{":
        return key
    try:
        fields = _decode(key)
        own = list(fields), key.find(b'":') == key.find(b'": ')
        layout = names, is_spaced = layouts.setdefault(frozenset(fields), own)
        if layout == own and key.find(b"{", 1) < 0:
            return key
        values = {name: _respelled(bytes(fields[name]), layouts) for name in names}
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return key
    if layout == own and all(values[name] == bytes(fields[name]) for name in names):
        return key
    comma, colon = (b", ", b": ") if is_spaced else (b",", b":")
    return b"{%b}" % comma.join(msgspec.json.encode(name) + colon + values[name] for name in names)
