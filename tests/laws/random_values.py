"""Values for the generated comparisons of streams and SQL, when they run on declared topics."""

from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import pytest

from tests.laws.samples import UTC, Color

ZONES = [UTC, timezone(timedelta(hours=2)), timezone(-timedelta(hours=9, minutes=30))]


def zoned(naive_utc, rng):
    """Return the same instant in a random zone. None stays None."""
    return naive_utc and naive_utc.replace(tzinfo=UTC).astimezone(rng.choice(ZONES))


def seeds(quick, total):
    """Parametrize `seed` and `has_classes`. Only `quick` seeds, and one with classes, are not marked `long`."""
    return pytest.mark.parametrize(
        ("seed", "has_classes"),
        [
            pytest.param(
                seed,
                has_classes,
                id=f"{seed}-classes" if has_classes else str(seed),
                marks=() if (seed == 1 if has_classes else seed < quick) else pytest.mark.long,
            )
            for seed in range(total)
            for has_classes in (False, True)
        ],
    )


@dataclass
class Token:
    """An integer, expressed in each of the types that JSON lacks."""

    amount: Decimal
    id: UUID
    color: Color
    at: datetime

    @classmethod
    def of(cls, number):
        at = datetime.fromtimestamp(1_700_000_000 + number, ZONES[number % 3])
        return cls(Decimal(number).scaleb(-2), UUID(int=number), list(Color)[number % 3], at)

    def __int__(self):
        """Return the integer, and fail if a field has changed its value or type."""
        assert self == Token.of(self.id.int) and isinstance(self.color, Color), self
        return self.id.int
