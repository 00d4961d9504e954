"""Relate equal keys whose decimals differ in scale, which Protobuf's schemas do not fix.

A sink writes each key with its own scale. It also looks for the key without trailing zeros, and with every other
scale that the topic's keys have had. JSON Schema's timestamps are related in the same way, by their zones and digits.
"""

import re
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any

from streamlog.values.numbers import trimmed
from streamlog.values.shapes import TypeShape
from streamlog.values.spellings import scaled_like, time_in_style, with_times
lazy from streamlog.connectors.running.key_forms import KeyForm, KeyForms
lazy from streamlog.schemas.registry import Registry


class KeyScales:
    """The scales of the keys that one sink decodes with one registry."""

    def __init__(self, forms: KeyForms, registry: Registry) -> None:
        self._forms = forms
        self._registry = registry
        self._started: set[str] = set()

    def others(self, topic: str, key: Any) -> list[Any]:
        """Return the other spellings under which a destination may hold a decoded key."""
        scales = self._forms.of(topic).scales
        for known in (*self._oldest(topic), key):
            exponents = _mapped(known, Decimal, lambda number: number.as_tuple().exponent)
            if exponents not in scales and repr(known) != repr(trimmed(known)):
                scales.append(exponents)
        models = (_mapped(exponents, int, Decimal(1).scaleb) for exponents in scales)
        equal = [key, trimmed(key), *(scaled_like(key, model) for model in models)]
        return list({repr(other): other for other in equal}.values())[1:]

    def note_times(self, topic: str, keys: list[Any], shape: TypeShape) -> None:
        """Note the styles of the timestamps in a batch of JSON keys."""
        for key in (*self._oldest(topic), *keys):
            with_times(key, shape, partial(_note_time, self._forms.of(topic)))

    def other_times(self, topic: str, key: Any, shape: TypeShape) -> list[Any]:
        """Return a JSON key with its timestamps in the other styles that have been noted."""
        if len(styles := self._forms.of(topic).styles) < 2:
            return []
        spellers = [partial(time_in_style, zone=zone, digits=digits) for zone, digits in styles]
        return [other for spell in spellers if (other := with_times(key, shape, spell)) != key]

    def _oldest(self, topic: str) -> list[Any]:
        """Return the topic's oldest keys at the first call, and nothing afterwards."""
        if topic in self._started:
            return []
        groups = self._registry.decoded(self._forms.oldest(topic), is_key=True).groups
        self._started.add(topic)
        return [key for group in groups for key in group.values]


def _note_time(form: KeyForm, match: re.Match[str]) -> str:
    if (style := (match[3], len(match[2] or ""))) not in form.styles:
        form.styles.append(style)
    return match[0]


def _mapped(value: Any, kind: type, convert: Callable[[Any], Any]) -> Any:
    """Convert the values of one type at any depth, and replace the others with None. A list keeps its first item."""
    if isinstance(value, dict):
        return {name: _mapped(item, kind, convert) for name, item in value.items()}
    if isinstance(value, list):
        return [_mapped(item, kind, convert) for item in value[:1]]
    return convert(value) if type(value) is kind else None
