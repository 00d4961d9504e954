"""Find the changed logical types between two Avro schemas, which Avro's compatibility rules ignore."""

from collections.abc import Iterator
from typing import Any, Final

from streamlog.schemas.formats.avro_names import Named, definition_of
from streamlog.schemas.formats.parsed import at

PLAIN: Final = "no logical type"
_STANDARD: Final = ("date", "time", "local-timestamp-", "duration", "uuid", "big-decimal")
"""The beginnings of the specification's logical types. Readers must ignore any others."""


def logical_changes(new_root: Any, new_named: Named, old_root: Any, old_named: Named) -> Iterator[str]:
    """Yield a warning for each field whose stored numbers or bytes have a different meaning than before."""
    seen: set[tuple[str, str]] = set()

    def changes(new_node: Any, old_node: Any, path: str) -> Iterator[str]:
        olds = [definition_of(branch, old_named) for branch in _branches(old_node)]
        for new in (definition_of(branch, new_named) for branch in _branches(new_node)):
            related = [candidate for candidate in olds if _family(candidate) == _family(new)]
            for old in [candidate for candidate in related if candidate["type"] == new["type"]] or related:
                yield from compared(new, old, path)

    def compared(new: dict[str, Any], old: dict[str, Any], path: str) -> Iterator[str]:
        if new["type"] in ("array", "map"):
            child = "items" if new["type"] == "array" else "values"
            yield from changes(new[child], old[child], f"{path}[]")
        elif new["type"] == "record" and (new["name"], old["name"]) not in seen:
            seen.add((new["name"], old["name"]))
            before = {field["name"]: field["type"] for field in old["fields"]}
            for field in new["fields"]:
                name = next(
                    (
                        candidate
                        for candidate in (field["name"], *field.get("aliases", ()))
                        if candidate in before
                    ),
                    None,
                )
                if name is not None:
                    yield from changes(field["type"], before[name], f"{path}.{field['name']}")
        elif _meaning(new) != _meaning(old):
            yield (
                f"{at(path)} changes from {_meaning(old)} to {_meaning(new)}; streamlog decodes each record "
                "with the schema that it was written with, but other clients may misread older records"
            )

    return changes(new_root, old_root, "")


def _branches(node: Any) -> list[Any]:
    return node if isinstance(node, list) else [node]


def _family(definition: dict[str, Any]) -> tuple[str, str]:
    kind = definition["type"]
    name = definition["name"].rpartition(".")[2] if kind in ("record", "enum", "fixed") else ""
    return "long" if kind == "int" else kind, name


def _meaning(definition: dict[str, Any]) -> str:
    logical = definition.get("logicalType")
    if logical == "decimal":
        return f"a decimal with scale {definition.get('scale', 0)}"
    return str(logical) if str(logical).startswith(_STANDARD) else PLAIN
