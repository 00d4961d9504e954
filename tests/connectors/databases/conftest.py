"""These tests use SQLite. `tests/integration/connectors/test_sql_servers.py` repeats them on database servers."""

from pathlib import Path

import pytest


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/a.db"
