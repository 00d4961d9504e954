"""The cells of the table that are not exact, and the error or warning of each."""

from typing import Any, NamedTuple

from tests.values.logical_types import Stored
from tests.values.oracles import Sample


class Inexact(NamedTuple):
    """Some cells. `types`, `paths` and `formats` are lists of names, and no `formats` means all of them.

    An empty `message` means that there is none.

    `effect` is one of:
        error       the path fails
        rejected    the records with the `lost` values do not arrive
        text        the values arrive exactly, but as text
        spelling    equal keys may remain apart
    """

    types: str
    paths: str
    effect: str
    message: str
    formats: str = ""
    lost: tuple[Any, ...] = ()

    def covers(self, sample: Sample, path: str) -> bool:
        format = sample.topic.removesuffix(f"_{sample.type}")
        names = (sample.type, self.types), (path, self.paths), (format, self.formats or format)
        return all(name in listed.split() for name, listed in names)


AVRO, JSON_SCHEMA = "avro avro_bare", "json_schema json_schema_bare"
FAR_TIMES = Stored(2**63 - 1), Stored(-(2**63))
DATABASES = "sqlite postgresql mariadb"

# fmt: off
INEXACT = [
    Inexact("far_timestamp", "pull_query pandas sql_command", "text", ""),
    Inexact("far_timestamp", "persistent_stream persistent_groups", "rejected", "does not fit", lost=FAR_TIMES),
    Inexact("far_timestamp", "arrow", "error", "outside the years 1 to 9999"),
    Inexact("far_timestamp", f"parquet {DATABASES}", "rejected", "outside the years 1 to 9999", lost=FAR_TIMES),
    Inexact("huge_integer", "arrow", "error", "cannot be converted to Arrow", JSON_SCHEMA),
    Inexact("union huge_integer", "arrow", "text", "has become text", "json"),
    Inexact("huge_integer", "parquet", "text", "has become text", JSON_SCHEMA),
    Inexact("union far_timestamp", "sql_arrow", "text", "has become text"),
    Inexact("map", "sql_arrow", "spelling", "have become a struct"),
    Inexact("union", "persistent_stream", "error", "needs an exact type", AVRO),
    Inexact("non_finite wide_decimal", "mariadb", "text", "has become text"),
    Inexact("null", DATABASES, "rejected", "has no value for", lost=(None,)),
    Inexact("string bytes", "search", "rejected", "a document ID must have", "avro_bare json_schema_bare", ("", b"")),
]
# fmt: on
