"""Convert an Avro schema between its nested JSON form and a flat one, in which named types are only named.

    {"type": "record", "name": "A", "namespace": "n", ...}    <-->    "n.A", with {"n.A": {"type": "record", ...}}

In the flat form, a node is the name of a primitive or named type, a list (a union), or a dict (an array, a map,
or a primitive with properties). All names are full names.
"""

import re
from typing import Any, Final

from streamlog.errors.schemas import InvalidSchemaError

PRIMITIVES: Final = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
NAME: Final = re.compile("[A-Za-z_][A-Za-z0-9_]*")
OWN_DECIMAL: Final = "streamlog-decimal"
"""The logical type under which streamlog's reader of decimals is registered with fastavro."""
_NAMED: Final = ("record", "error", "enum", "fixed")
CHILD: Final = {"array": "items", "map": "values"}
_STRUCTURAL: Final = ("type", "name", "namespace", "aliases", "symbols", "default", "size", "items", "values")

type Named = dict[str, Any]


def invalid(problem: str) -> InvalidSchemaError:
    """Create the error for a malformed schema."""
    return InvalidSchemaError(f"invalid Avro schema: {problem}")


def resolved(schema: Any, named: Named, namespace: str = "") -> Any:
    """Return the flat form of a schema, and add the types that it defines to `named`."""
    if isinstance(schema, str):
        full = _full_name(schema, namespace)
        return schema if schema in PRIMITIVES or (full not in named and schema in named) else full
    if isinstance(schema, list):
        return [resolved(branch, named, namespace) for branch in schema]
    if not isinstance(schema, dict) or not isinstance(schema.get("type"), str):
        raise invalid(f'expected a name, a list or an object with a "type" name, got {schema!r:.80}')
    kind = schema["type"]
    if kind in CHILD:
        if CHILD[kind] not in schema:
            raise invalid(f'{kind} needs "{CHILD[kind]}"')
        return {**schema, CHILD[kind]: resolved(schema[CHILD[kind]], named, namespace)}
    if kind in _NAMED:
        return _defined(schema, named, namespace)
    return schema if kind in PRIMITIVES and len(schema) > 1 else resolved(kind, named, namespace)


def _defined(schema: dict[str, Any], named: Named, namespace: str) -> str:
    own = schema.get("namespace")
    name = _full_name(_name(schema, schema["type"]), own if isinstance(own, str) else namespace)
    if name in PRIMITIVES or not name.rpartition(".")[2]:
        raise invalid(f"{name!r:.80} is not a valid name")
    if name in named:
        raise invalid(f"{name} is defined twice")
    namespace = name.rpartition(".")[0]
    definition = named[name] = {**schema, "name": name}
    definition.pop("namespace", None)
    if "aliases" in schema:
        definition["aliases"] = [_full_name(alias, namespace) for alias in _strings(schema, "aliases")]
    if schema["type"] in ("record", "error"):
        if not isinstance(schema.get("fields"), list):
            raise invalid(f'record {name} needs a list of "fields"')
        definition["type"] = "record"
        definition["fields"] = [_field(field, named, namespace) for field in schema["fields"]]
    return name


def _field(field: Any, named: Named, namespace: str) -> dict[str, Any]:
    name = _name(field, "field")
    if "type" not in field:
        raise invalid(f'field {name!r:.80} needs a "type"')
    _strings(field, "aliases")
    return {**field, "type": resolved(field["type"], named, namespace)}


def _name(schema: Any, what: str) -> str:
    name = schema.get("name") if isinstance(schema, dict) else None
    if not isinstance(name, str):
        raise invalid(f'each {what} needs a "name", which {schema!r:.80} lacks')
    return name


def _strings(schema: dict[str, Any], key: str) -> list[str]:
    found = schema.get(key, [])
    if not isinstance(found, list) or not all(isinstance(item, str) for item in found):
        raise invalid(f'"{key}" of {schema["name"]} must be a list of strings')
    return found


def _full_name(name: str, namespace: str) -> str:
    return f"{namespace}.{name}" if namespace and "." not in name else name.removeprefix(".")


def definition_of(node: Any, named: Named) -> dict[str, Any]:
    """Return a node that is not a union as a dict with a "type"."""
    if node in PRIMITIVES:
        return {"type": node}
    if isinstance(node, str) and node not in named:
        raise invalid(f"the type {node!r:.80} is neither defined nor among the references")
    definition: dict[str, Any] = named[node] if isinstance(node, str) else node
    return definition


def branch_name(node: Any) -> str:
    """Return the name that identifies a branch of a union."""
    name: str = node if isinstance(node, str) else "union" if isinstance(node, list) else node["type"]
    return name


def ambiguous_records(union: list[Any], named: Named, must_fit: bool = False) -> set[str]:
    """Return the records of a union whose values could also be taken for another branch.

    With `must_fit`, another record counts only if its additional fields may be omitted.
    """
    fields = {
        node: {field["name"] for field in named[node]["fields"]}
        for node in union
        if isinstance(node, str) and node in named and named[node]["type"] == "record"
    }
    if "map" in map(branch_name, union):
        return set(fields)
    having: dict[str, list[str]] = {}
    for name, own in fields.items():
        for field in own:
            having.setdefault(field, []).append(name)

    required = {
        name: {field["name"] for field in named[name]["fields"] if must_fit and not _is_optional(field)}
        for name in fields
    }

    def is_ambiguous(name: str) -> bool:
        candidates = min((having[field] for field in fields[name]), key=len, default=fields)
        return any(other != name and required[other] <= fields[name] <= fields[other] for other in candidates)

    return set(filter(is_ambiguous, fields))


def _is_optional(field: dict[str, Any]) -> bool:
    return "default" in field or (isinstance(field["type"], list) and "null" in field["type"])


class Nesting:
    """Builds the nested form of a node, in which each named type is defined where it is first used.

    Attributes:
        schema: The nested form.
        ambiguous: The `ambiguous_records` of all unions.
        interchangeable: Those among them whose fields are enough to write another branch.
    """

    def __init__(
        self,
        node: Any,
        named: Named,
        *,
        logical: bool = True,
        defaults: bool = False,
        prefix: str | None = None,
    ) -> None:
        """Keep the logical types if `logical` is true, and the defaults of fields if `defaults` is.

        With a `prefix`, decimals become `OWN_DECIMAL`, and it is added to the other logical types of primitives.
        """
        self._named, self._logical, self._defaults, self._prefix = named, logical, defaults, prefix
        self.ambiguous: set[str] = set()
        self.interchangeable: set[str] = set()
        self._defined: set[str] = set()
        self.schema = self._nested(node)

    def _nested(self, node: Any) -> Any:
        if isinstance(node, list):
            self.ambiguous |= ambiguous_records(node, self._named)
            self.interchangeable |= ambiguous_records(node, self._named, must_fit=True)
            return [self._nested(branch) for branch in node]
        if isinstance(node, str) and (node in PRIMITIVES or node in self._defined):
            return node
        definition = definition_of(node, self._named)
        kept = (*_STRUCTURAL, "logicalType", "precision", "scale") if self._logical else _STRUCTURAL
        nested = {key: value for key, value in definition.items() if key in kept}
        kind = definition["type"]
        if self._prefix is not None and nested.get("logicalType") == "decimal":
            nested["logicalType"] = OWN_DECIMAL
        elif self._prefix and "logicalType" in nested and kind in PRIMITIVES:
            nested["logicalType"] = f"{self._prefix}{nested['logicalType']}"
        if kind in PRIMITIVES:
            return nested if "logicalType" in nested else kind
        if kind in CHILD:
            return {"type": kind, CHILD[kind]: self._nested(definition[CHILD[kind]])}
        if "." not in node:
            nested["namespace"] = ""
        self._defined.add(node)
        if kind == "record":
            keys = ("name", "aliases", "default") if self._defaults else ("name", "aliases")
            nested["fields"] = [
                {key: field[key] for key in keys if key in field} | {"type": self._nested(field["type"])}
                for field in definition["fields"]
            ]
        return nested
