"""The check that a declared topic can read what is written to it. Every writer that has its handle applies it.

value --encode--> bytes --decode--> an error       SerializationError
                                    another value  the warning `value-changes-when-read`
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

import msgspec

from streamlog import pitfalls
from streamlog.client import serde
from streamlog.errors import SerializationError
from streamlog.errors.schemas import is_fault_of_record
from streamlog.values.foreign_types import scalar_hook
from streamlog.values.round_trips import (
    changed_class,
    equivalent_struct,
    faulty_field,
    first_change,
    keeps_values,
)

SEARCH_INTERVAL: Final = 100
"""After this many values that were unequal but unchanged, only one in this many is searched for a change."""


class WriteCheck:
    """The check of one topic's keys or values."""

    def __init__(
        self,
        codec: serde.Serde[Any],
        topic: str,
        option: str,
        keeps_classes: bool = False,
        check_size: Callable[[int], None] | None = None,
    ) -> None:
        """With `keeps_classes`, also reject an object that would be read as another class.

        `checked` calls `check_size` before it decodes a value, which can take many times its size in memory.
        """
        self._check_size = check_size
        self.codec, self._topic, self._option, self._keeps_classes = codec, topic, option, keeps_classes
        self._is_key = option.startswith("key")
        self._has_type = getattr(codec, "of_type", None) is not None
        self._encode = self._encoder_of(codec)
        self._unequal_count = 0

    def _encoder_of(self, codec: serde.Serde[Any]) -> Callable[[Any], Any]:
        return (self._is_key and codec.serialize_key) or codec.serialize

    @cached_property
    def serialize(self) -> serde.Serializer:
        """The function that encodes and checks a value, unless the serde needs the schema registry.

        It handles strings, or instances of the declared class, with no other Python call.
        """
        codec, general, compare = self.codec, self._serialize, self._compare
        if codec is serde.STR:
            return lambda value: value.encode() if type(value) is str and value.isascii() else general(value)
        if not isinstance(codec, serde.TypedSerde) or codec.direct is None or self._keeps_classes:
            return general
        cls, encode, decode = codec.of_type, self._encoder_of(codec.direct), codec.direct.deserialize
        if is_kept := keeps_values(cls) and not self._is_key:
            # Without a hook, foreign values such as times with nanoseconds take the path that compares them.
            encode = getattr(msgspec, codec.format).Encoder().encode
            decode = getattr(msgspec, codec.format).Decoder(equivalent_struct(cls)).decode
        is_model = hasattr(cls, "model_fields")  # pydantic's own comparison takes as long as its validation

        def serialize(value: object) -> bytes | None:
            if type(value) is cls:
                try:
                    data: bytes = encode(value)
                    read = decode(data)
                    if is_kept or (read.__dict__ == value.__dict__ if is_model else read == value):
                        return data
                except Exception:
                    pass  # the general function converts the value, or explains the error
                else:
                    compare(value, read)
                    return data
            return general(value)

        return serialize

    def _serialize(self, value: Any) -> bytes | None:
        if value is None:
            return None
        try:
            data = self._encode(value)
            if type(data) is not bytes and data is not None:
                data = bytes(memoryview(data))
        except Exception as error:
            raise self.rejection(value, error) from error
        try:
            return None if data is None else self.checked(value, data, self.codec.deserialize)
        except SerializationError:
            # The usual text of some NumPy times is not ISO 8601. Values that can be read keep their bytes.
            with suppress(Exception):
                if self._has_type and (converted := self._encode_scalars(value)) != data:
                    return self.checked(value, converted, self.codec.deserialize)
            raise

    @cached_property
    def _encode_scalars(self) -> Callable[[Any], Any]:
        return self._encoder_of(serde.rebuilt(self.codec, hook=scalar_hook))

    def checked(self, value: Any, data: bytes, decode: Callable[[bytes], Any]) -> bytes:
        """Return the bytes of a value, or raise SerializationError if the topic's `decode` rejects them."""
        if self._check_size is not None:
            self._check_size(len(data))
        try:
            read = decode(data)
        except Exception as error:
            if not is_fault_of_record(error):
                raise
            raise self.rejection(value, error, "it could not be read: ") from error
        if self._keeps_classes and not self._is_key and (classes := changed_class(value, read)):
            reason = (
                f"{classes[0].__name__} would be read as {classes[1].__name__}; declare a union of all the "
                f"classes, which needs {serde.UNION_MEMBERS}"
            )
            raise self.rejection(value, ValueError(reason))
        if self._has_type and value is not data and not _is_equal(read, value):
            self._compare(value, read)
        return data

    def check_column(self, column: list[bytes | None], values: list[Any] | None = None) -> None:
        """Check the bytes of many values quickly. After any exception, `checked` finds those that are at fault."""
        decode = (getattr(self.codec, "direct", None) or self.codec).deserialize
        read = [None if data is None else decode(data) for data in column]
        if self._has_type and values is not None and not _is_equal(read, values):
            for pair in zip(values, read, strict=True):
                if not _is_equal(*pair):
                    self._compare(*pair)

    def _compare(self, value: Any, read: Any) -> None:
        """Warn if a value has changed. Many are unequal for harmless reasons, as a tuple is to a list."""
        self._unequal_count = count = self._unequal_count + 1
        if count > SEARCH_INTERVAL and count % SEARCH_INTERVAL:
            return
        try:
            change = first_change(value, read)
        except Exception:  # the application's comparisons may raise anything, as those of arrays do
            return
        if change is not None:
            field = change.path.removeprefix("$").removeprefix(".")
            part = f"field {field!r} of {type(value).__name__}" if field else f"a {type(value).__name__}"
            # The written value is not shown, because the class may have left it out to keep it secret.
            message = f"{part} does not keep its value, and is read back as {change.read!r:.80}"
            pitfalls.warn("value-changes-when-read", f"topic {self._topic!r}", message, count=0)

    def rejection(self, value: Any, error: Exception, context: str = "") -> SerializationError:
        """Create the error for a value, which names the topic and the field."""
        reason = f"{context}{error}{faulty_field(value, error)}"
        general = serde.serialization_error(self._option, self.codec.name, value, reason)
        return SerializationError(f"topic {self._topic!r}: {general}", **general.facts, topic=self._topic)


def _is_equal(one: Any, other: Any) -> bool:
    try:
        return bool(one == other)
    except Exception:  # arrays and `pandas.NA` have no truth value
        return False
