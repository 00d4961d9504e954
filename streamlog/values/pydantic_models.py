"""Read the JSON that pydantic writes, which its own validation does not always accept.

    a model writes                          but validation
    a field's name or serialization alias   expects its validation alias
    its computed fields                     takes them for extra fields
    the value of a `Json` field             expects its text
    the decimals and times of a table       is skipped by SQLModel, so they stay strings

Readers make up for this, rather than writers, so that a model keeps its bytes and its stored records are read too.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import cache, lru_cache, partial
from typing import Any, Literal, NamedTuple, get_args, get_origin

import msgspec

from streamlog.runtime.frozen_dates import real_class
from streamlog.values.class_fields import PYDANTIC, declared_fields
from streamlog.values.foreign_types import is_pydantic, pydantic_adapter, union_members
from streamlog.values.numbers import DECODER, ENCODER
from streamlog.values.pydantic_aliases import config_of, validation_paths
from streamlog.values.text_classes import parse_text, text_class_name


class _Field(NamedTuple):
    written_name: str
    paths: list[list[Any]]
    """The locations at which validation finds it, as names and indexes."""
    annotation: Any
    is_json: bool
    is_required: bool


def model_decoder(of_type: Any, format: str) -> Callable[[bytes], Any]:
    """Return the function that decodes "json" or "msgpack" to a model, or to a union of models."""
    adapter = pydantic_adapter(of_type)
    if is_complete(adapter):
        return _decoder(adapter, of_type, format)
    # The fields of a model are unknown until the classes that it names are defined, and its first use builds it.
    later = cache(partial(_decoder, adapter, of_type, format))
    return lambda data: later()(data)


def _decoder(adapter: Any, of_type: Any, format: str) -> Callable[[bytes], Any]:
    is_asymmetric = _is_asymmetric(of_type, [])
    if format == "json" and not is_asymmetric:
        validate: Callable[[bytes], Any] = (
            adapter.validator if is_complete(adapter) else adapter
        ).validate_json
        return validate

    def decode(data: bytes) -> Any:
        if format == "json":
            with suppress(msgspec.DecodeError):  # pydantic also reads NaN, and reports other errors
                data = ENCODER.encode(_as_input(DECODER.decode(data), of_type))
            model = adapter.validate_json(data)
        else:
            plain = msgspec.msgpack.decode(data)
            model = adapter.validate_python(_as_input(plain, of_type) if is_asymmetric else plain)
        return _with_converted_columns(model) if is_table_model(type(model)) else model

    return decode


_cached_decoder = lru_cache(1024)(model_decoder)


def decode_hook(of_type: Any, value: Any) -> Any:
    """Validate a pydantic model that is nested in another type, such as `list[Order]`, or parse a text class."""
    if is_pydantic(of_type):
        # Strict models accept an ISO string for a datetime only if they parse the JSON themselves.
        return _cached_decoder(of_type, "json")(msgspec.json.encode(value))
    if text_class_name(of_type):
        return parse_text(of_type, value)
    if (cls := real_class(of_type)) is not of_type:  # the annotation was evaluated under freezegun
        return msgspec.convert(value, cls)
    return value  # msgspec raises ValidationError unless it is an instance of the type


def is_complete(adapter: Any) -> bool:
    """Return whether an adapter's validator and serializer are built. They are faster than its own methods."""
    return bool(getattr(adapter, "pydantic_complete", False))


def is_table_model(cls: Any) -> bool:
    """Return whether a class is a SQLModel with `table=True`."""
    return bool(config_of(cls).get("table"))


@lru_cache(1024)
def _fields(cls: Any) -> list[_Field]:
    config = config_of(cls)
    fields = []
    for name, info in declared_fields(cls, PYDANTIC).items():
        paths = validation_paths(name, info.validation_alias or info.alias, config)
        is_json = any(type(mark).__name__ == "Json" for mark in info.metadata)
        written_name = info.serialization_alias or info.alias or name
        fields.append(_Field(written_name, paths, info.annotation, is_json, info.is_required()))
    return fields


@lru_cache(1024)
def _extra_names(cls: Any) -> list[str]:
    """Return the names that a model writes, and would then reject or keep as extra fields."""
    if config_of(cls).get("extra") not in ("forbid", "allow"):
        return []
    names = [field.info.alias or name for name, field in cls.__pydantic_decorators__.computed_fields.items()]
    names += [field.written_name for field in _fields(cls)]
    return [name for name in names if all(path[0] != name for field in _fields(cls) for path in field.paths)]


def _is_asymmetric(annotation: Any, seen: list[Any]) -> bool:
    """Return whether a type includes a model that does not validate what it writes."""
    for member in union_members(annotation):
        if member in seen:
            continue
        seen.append(member)
        parts = list(get_args(member))
        if is_pydantic(member):
            differs = any(
                field.is_json or [field.written_name] not in field.paths for field in _fields(member)
            )
            if differs or _extra_names(member) or is_table_model(member):
                return True
            parts = [field.annotation for field in _fields(member)]
        if any(_is_asymmetric(part, seen) for part in parts):
            return True
    return False


def _as_input(plain: Any, annotation: Any) -> Any:
    """Convert decoded data to the input of validation. Data that already has that form is unchanged."""
    members = union_members(annotation) if isinstance(plain, (dict, list)) else ()
    for member in members:
        arguments = [argument for argument in get_args(member) if argument is not ...]
        if getattr(member, "__pydantic_root_model__", False):
            return _as_input(plain, _fields(member)[0].annotation)
        if isinstance(plain, list):
            if arguments:  # a tuple has a type for each position
                return [_as_input(item, arguments[at % len(arguments)]) for at, item in enumerate(plain)]
        elif is_pydantic(member):
            if len(members) == 1 or _may_have_written(member, plain):
                return _model_input(plain, member)
        elif len(arguments) == 2:
            return {name: _as_input(item, arguments[1]) for name, item in plain.items()}
    return plain


def _may_have_written(cls: Any, row: dict[str, Any]) -> bool:
    """Return whether a row has the required fields and the tag of one model of a union."""
    return all(
        get_origin(field.annotation) is not Literal or row[field.written_name] in get_args(field.annotation)
        if field.written_name in row
        else not field.is_required
        for field in _fields(cls)
    )


def _model_input(row: dict[str, Any], cls: Any) -> dict[str, Any]:
    result = {name: value for name, value in row.items() if name not in _extra_names(cls)}
    for field in _fields(cls):
        if field.written_name not in row:
            continue
        value = _as_input(row[field.written_name], field.annotation)
        if field.is_json and not isinstance(value, (str, type(None))):
            value = ENCODER.encode(value).decode()
        if [field.written_name] in field.paths:
            result[field.written_name] = value
        elif not any(path[0] in row for path in field.paths):
            _with_item(result, field.paths[0], value)
    return result


def _with_item(container: Any, path: list[Any], value: Any) -> Any:
    """Put a value at a path, creating the dicts and lists on the way, and return the outermost one."""
    if not path:
        return value
    step = path[0]
    if isinstance(step, str):
        container = {} if container is None else container
        container.setdefault(step, None)
    else:
        container = container or []
        container += [None] * (abs(step) + 1 - len(container))
    container[step] = _with_item(container[step], path[1:], value)
    return container


@lru_cache(1024)
def _column_decoder(cls: Any, name: str) -> Callable[[bytes], Any]:
    return model_decoder(declared_fields(cls, PYDANTIC)[name].annotation, "json")


def _with_converted_columns(model: Any) -> Any:
    """Give the fields of a table model their declared types. Like the model itself, this rejects nothing."""
    cls: Any = type(model)
    for name in declared_fields(cls, PYDANTIC):
        if isinstance(value := vars(model).get(name), (str, list, dict)):
            with suppress(ValueError, TypeError):
                vars(model)[name] = _column_decoder(cls, name)(ENCODER.encode(value))
    return model
