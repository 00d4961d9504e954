"""SQLAlchemy, which is imported on first use because it is optional, and tests of its column types."""

from importlib import import_module
from typing import Any


class _SqlAlchemy:
    def __getattr__(self, name: str) -> Any:
        return vars(self).setdefault(name, getattr(import_module("sqlalchemy"), name))


sa: Any = _SqlAlchemy()


def is_number_type(kind: Any) -> bool:
    """Return whether a column type holds integers, floats or decimals."""
    return isinstance(kind, (sa.Integer, sa.Float, sa.Numeric))


def is_parsed_type(kind: Any) -> bool:
    """Return whether a column type takes the typed value of a CSV cell rather than the original string."""
    return is_number_type(kind) or isinstance(kind, (sa.Boolean, sa.Date, sa.DateTime, sa.Time, AnyValue))


def value_kind(kind: Any) -> str:
    """Return the kind of `values.inference` for a column type of text, numbers or timestamps, or else ""."""
    classes = (
        (sa.String, "string"),
        (sa.Integer, "integer"),
        (sa.Float, "double"),
        (sa.Numeric, "decimal"),
        (sa.DateTime, "timestamp"),
    )
    return next((name for base, name in classes if isinstance(kind, base)), "")


def is_money(kind: Any) -> bool:
    """Return whether a column type is PostgreSQL's `money`."""
    return type(kind).__name__ == "MONEY"


def without_domains(kind: Any) -> Any:
    """Return the type underlying a PostgreSQL domain, or else `kind`."""
    while hasattr(kind, "data_type"):
        kind = kind.data_type
    return kind


class AnyValue:
    """The type of a SQLite column that holds strings as well as numbers: a widened one, or one such as `UUID`."""

    def __init__(self, is_real: bool = False, widened: Any = None) -> None:
        self.widened = widened
        """The column's declared type, if the sink has widened it."""
        self.is_real = is_real
        """Whether the column converts integers to floats."""

    def __str__(self) -> str:
        return "REAL" if self.is_real else "NUMERIC"
