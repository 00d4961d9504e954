"""Give a batch of captured rows the defaults of the columns that their table has gained since."""

from itertools import repeat

from msgspec.structs import replace

from streamlog.columns import Columns
from streamlog.files.source_tables import AddedColumns


def with_added_columns(part: Columns, added: AddedColumns) -> Columns:
    """Return a batch with the added columns that its records lack."""
    if not added or not part.values:
        return part
    rows = map(added.completed, part.values, part.headers or repeat(()))
    values, headers = map(list, zip(*rows, strict=True))
    return replace(part, values=values, headers=headers)
