"""The real `date` and `datetime` classes, also if streamlog is first imported while freezegun is active."""

from datetime import date, datetime

__all__ = ["date", "datetime"]

# During a freeze, the imported names are freezegun's subclasses. Replace each with its base, which is the real class.
globals().update(
    {
        cls.__base__.__name__: cls.__base__
        for cls in (date, datetime)
        if cls.__base__ and "freezegun" in cls.__module__
    }
)
