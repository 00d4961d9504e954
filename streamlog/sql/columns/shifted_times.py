"""Keep a query from converting the times of log lines to UTC a second time."""

from streamlog.errors import SqlError
from streamlog.errors.schemas import as_mistake
from streamlog.files.log_zones import zones_of
from streamlog.sql import syntax
from streamlog.sql.parsing.tree_transforms import parts_of
lazy from streamlog.columns import Columns


def shifts_time(query: syntax.Query, source: syntax.TableReference) -> bool:
    """Return whether a query applies CONVERT_TZ to a source's `time` as if that were a local time."""
    parts = list(parts_of(query))
    tables = [part for part in parts if isinstance(part, syntax.TableReference) and part.query is None]
    others = {(table.alias or table.name).lower() for table in tables if table.name != source.name}
    names = {"time"}

    def is_time(expression: syntax.Expression) -> bool:
        inner = list(parts_of(expression))
        return not any(map(_is_conversion, inner)) and any(
            isinstance(part, syntax.Name)
            and part.name.lower() in names
            and (part.source or "").lower() not in others
            for part in inner
        )

    for part in reversed(parts):
        if isinstance(part, syntax.Selected) and part.alias and is_time(part.expression):
            names.add(part.alias.lower())
    calls = (part.arguments for part in parts if isinstance(part, syntax.Call) and _is_conversion(part))
    return any(
        is_time(time) and not _is_utc(zone) and (isinstance(zone, syntax.Literal) or _is_utc(target))
        for time, zone, target in calls
    )


def check_not_converted(part: Columns) -> None:
    """Raise SqlError if the file source has stored a time zone with any of these records."""
    if zone := next(filter(None, zones_of(part.topic, part.values or [], part.headers)), None):
        raise as_mistake(
            SqlError(
                f"time in topic {part.topic!r} is already converted from {zone.split()[0].decode()} to UTC, so "
                "CONVERT_TZ would shift it twice. Remove the call, or convert from 'UTC'. If the log has another zone, "
                "import it with that zone in the environment variable TZ"
            )
        )


def _is_conversion(node: syntax.Node) -> bool:
    return isinstance(node, syntax.Call) and node.name == "CONVERT_TZ" and len(node.arguments) == 3


def _is_utc(zone: syntax.Expression) -> bool:
    name = str(zone.value).upper().removeprefix("ETC/") if isinstance(zone, syntax.Literal) else "?"
    return name.rstrip("+-0:") in ("", "UTC", "UT", "GMT", "Z")
