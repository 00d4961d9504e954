"""Law 7: the same rows give the same table, however they are divided into files and runs.

Equal cells are always equal. A reader cannot know later files, so one difference from one file is allowed:
if one file makes a column text, the cells that fit its earlier type may keep that type.

`tests/integration/connectors/test_instalments_servers.py` has the cells for PostgreSQL and MariaDB.
"""

from tests.laws.cells import cells
from tests.laws.instalments import COLUMNS, CUTS, READERS, STRETCHES, check_instalments

ABOUT_TYPES = (
    "[input-skipped]",
    "[column-became-text]",
)


@cells(column=COLUMNS, cut=CUTS, stretch=STRETCHES, reader=READERS, sample=30)
def test_parts_give_the_table_of_one_file(cluster, column, cut, stretch, reader, request, caplog, warned):
    seed = f"{request.config.option.cells_seed} {request.node.name}"
    check_instalments(cluster, column, cut, stretch, reader, seed, caplog)
    assert [message for message in warned.take() if not message.endswith(ABOUT_TYPES)] == []
