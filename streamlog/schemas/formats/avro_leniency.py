"""Adapt registered Avro schemas that Java's parser accepts, but fastavro or Apache's Python package does not.

Confluent's clients parse a registered schema without validating its names and defaults (AvroSchema.getParser
in confluentinc/schema-registry). The specification says to ignore an invalid logical type.
"""

from collections.abc import Callable
from typing import Any, Final

from fastavro.read import LOGICAL_READERS
from fastavro.write import LOGICAL_WRITERS

from streamlog.schemas.formats.avro_names import CHILD, NAME
from streamlog.schemas.formats.avro_values import has_valid_digits

_ESCAPED: Final = "streamlog-escaped"
"""The logical type of an enum in which the symbols that are not valid names have been replaced."""
_PREFIX: Final = "_streamlog_"


def _rewritten(node: Any, change: Callable[[dict[str, Any]], dict[str, Any]]) -> Any:
    """Apply `change` to each type that is a dict, in the flat or the nested form of a schema."""
    if isinstance(node, list):
        return [_rewritten(branch, change) for branch in node]
    if not isinstance(node, dict):
        return node
    if child := CHILD.get(node["type"]):
        return {**node, child: _rewritten(node[child], change)}
    if node["type"] == "record":
        fields = [{**field, "type": _rewritten(field["type"], change)} for field in node["fields"]]
        return {**node, "fields": fields}
    return change(node)


def without_invalid_decimals(node: Any) -> Any:
    """Replace each decimal that has an invalid precision or scale with its underlying type."""

    def change(definition: dict[str, Any]) -> dict[str, Any]:
        if definition.get("logicalType") != "decimal" or has_valid_digits(definition):
            return definition
        return {key: value for key, value in definition.items() if key != "logicalType"}

    return _rewritten(node, change)


def with_valid_symbols(node: Any) -> Any:
    """Escape enum symbols such as `in-progress`. fastavro's values keep the originals."""

    def change(definition: dict[str, Any]) -> dict[str, Any]:
        if definition["type"] != "enum" or all(map(NAME.fullmatch, definition["symbols"])):
            return definition
        changed = {**definition, "symbols": list(map(_escaped, definition["symbols"]))}
        if changed.get("default") not in changed["symbols"]:  # a reader would return it in escaped form
            changed.pop("default", None)
        return changed | {"logicalType": _ESCAPED}

    return _rewritten(node, change)


def _escaped(symbol: Any, *_: Any) -> Any:
    is_kept = not isinstance(symbol, str) or NAME.fullmatch(symbol)
    return symbol if is_kept else _PREFIX + symbol.encode(errors="surrogatepass").hex()


def _original(symbol: str, *_: Any) -> str:
    if not symbol.startswith(_PREFIX):
        return symbol
    return bytes.fromhex(symbol.removeprefix(_PREFIX)).decode(errors="surrogatepass")


LOGICAL_READERS[f"enum-{_ESCAPED}"], LOGICAL_WRITERS[f"enum-{_ESCAPED}"] = _original, _escaped
