"""Copy log files through a topic to a database, with repeated kills while the files grow and rotate."""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.connectors import postgres
from tests.connectors.conftest import run_and_kill

sqlalchemy = pytest.importorskip("sqlalchemy")
pytestmark = [pytest.mark.integration, pytest.mark.storm]


@pytest.fixture(params=["sqlite", "postgresql"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path}/lines.db"
    else:
        pytest.importorskip("psycopg")
        yield from postgres.served()


@pytest.mark.parametrize("kills", [4, pytest.param(50, marks=pytest.mark.long)])
def test_every_line_is_one_row(tmp_path: Path, url: str, kills: int) -> None:
    chance = random.Random(kills)
    logs, sign = tmp_path / "logs", tmp_path / "sign"
    logs.mkdir()
    log = logs / "app.log"
    count = left = 0

    def write(_: int) -> bool:
        """Append lines, occasionally rotate the log, and return True shortly after `sign` appears."""
        nonlocal count, left
        with log.open("a") as file:
            for _ in range(chance.randrange(3)):
                file.write(f"{count} a line of the log\n")
                count += 1
        if chance.randrange(1_000) == 0:
            for number in range(9, 0, -1):
                if (older := logs / f"app.log.{number}").exists():
                    older.rename(logs / f"app.log.{number + 1}")
            log.rename(logs / "app.log.1")
        if not sign.exists():
            left = chance.randrange(100)
            return False
        left -= 1
        if left < 0:
            sign.unlink()
        return left < 0

    run_and_kill("chain", tmp_path / "data", logs, url, sign, kills=kills, may_kill=write)
    engine = sqlalchemy.create_engine(url.replace("postgresql:", "postgresql+psycopg:"))
    with engine.connect() as connection:
        found = (
            connection.execute(sqlalchemy.text("SELECT value FROM lines ORDER BY _offset")).scalars().all()
        )
    engine.dispose()
    print(f"{kills} kills, {count} lines, {len({*found})} of them in {len(found)} rows")
    assert found == [f"{number} a line of the log" for number in range(count)]
