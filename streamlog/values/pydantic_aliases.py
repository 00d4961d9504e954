"""The names under which pydantic reads a field."""

from collections.abc import Mapping
from typing import Any


def config_of(cls: Any) -> Mapping[str, Any]:
    """Return the options of a pydantic model or dataclass."""
    return getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", None) or {}


def validation_paths(attribute: str, alias: Any, config: Mapping[str, Any]) -> list[list[Any]]:
    """Return the locations at which validation looks for a field, in order, as names and indexes.

    `alias` is the field's validation alias, if any, from either its `FieldInfo` or its core schema.
    """
    if not alias or config.get("validate_by_alias") is False:
        return [[attribute]]
    if hasattr(alias, "convert_to_aliases"):  # an AliasPath or AliasChoices
        alias = alias.convert_to_aliases()
    paths = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
    return (
        [*paths, [attribute]] if config.get("validate_by_name") or config.get("populate_by_name") else paths
    )
