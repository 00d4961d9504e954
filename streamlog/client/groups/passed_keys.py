"""Convert the key that `process` passes from a record to an output whose topic has keys of another format."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from streamlog.client import serde
from streamlog.client.declared_formats import key_parser
from streamlog.client.groups.worker import current_worker
from streamlog.client.handles import Handle, formats_of, name_of
from streamlog.errors import SerializationError
from streamlog.values.keys import text_of, written_key
lazy from streamlog.client.record_serdes import RecordSerializer
lazy from streamlog.record import Record


def class_of(codec: serde.Serde[Any]) -> Any:
    """Return the type that a serde was created for, if it is known."""
    return str if codec is serde.STR else bytes if codec is serde.BYTES else getattr(codec, "of_type", None)


class PassedKeys:
    """The conversions of one run. A key that the output's format accepts is left as it is."""

    def __init__(self) -> None:
        self._parsers: dict[str, Callable[[bytes], Any]] = {}

    def converted(self, read: Record, destination: str | Handle, serializer: RecordSerializer) -> Any:
        """Return a record's key as the destination's type. If that would lose anything, `serializer` rejects it."""
        key, formats, topic = read.key, formats_of(destination), name_of(destination)
        if formats is None or formats.key is serde.BYTES:
            worker = current_worker.get()
            return key if worker is None or isinstance(key, bytes) else worker.stored(read).key
        if type(key) is class_of(formats.key):
            return key
        with suppress(SerializationError):
            serializer.serialize(topic, key, None, None)
            return key
        if topic not in self._parsers:
            self._parsers[topic] = key_parser(formats.key)
        with suppress(ValueError, TypeError):
            parsed = self._parsers[topic](plain := written_key(key))
            if text_of(written_key(parsed)) == text_of(plain):  # "007" must not become the key 7
                return parsed
        return key
