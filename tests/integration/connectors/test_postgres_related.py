"""Random changes to related tables reach an identical copy, although the connectors are killed repeatedly."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from random import Random

import psycopg
import pytest

from tests.connectors.conftest import ROOT
from tests.integration.connectors.postgres_database import Tables, server, tables

__all__ = ["server", "tables"]

RELAY = Path(__file__).with_name("postgres_relay.py")
KILLS = 8
TRANSACTIONS_PER_KILL = 40
IDS = 80

NAMES = ["sales.lines", "orders", "customers", "products"]
SCHEMA = """
CREATE SCHEMA sales;
CREATE TABLE sales.lines (
  order_id INT, number INT, product INT NOT NULL, amount NUMERIC(20, 6), PRIMARY KEY (order_id, number)
);
CREATE TABLE orders (id INT PRIMARY KEY, customer INT NOT NULL, note TEXT NOT NULL);
CREATE TABLE customers (
  id INT PRIMARY KEY, email TEXT NOT NULL UNIQUE,
  referrer INT REFERENCES customers ON DELETE SET NULL ON UPDATE CASCADE
);
CREATE TABLE products (id INT PRIMARY KEY, rank INT UNIQUE DEFERRABLE INITIALLY DEFERRED);
ALTER TABLE orders ALTER note SET STORAGE EXTERNAL,
  ADD FOREIGN KEY (customer) REFERENCES customers ON DELETE CASCADE ON UPDATE CASCADE;
ALTER TABLE sales.lines ADD FOREIGN KEY (order_id) REFERENCES orders ON DELETE CASCADE ON UPDATE CASCADE,
  ADD FOREIGN KEY (product) REFERENCES products DEFERRABLE INITIALLY DEFERRED;
"""
FILL_ORDERS = """
INSERT INTO orders SELECT id, id, repeat('note', id % 7 / 6 * 700) FROM customers ON CONFLICT DO NOTHING;
INSERT INTO sales.lines SELECT id, n, (SELECT min(id) FROM products), id / 7.0 FROM orders, generate_series(1, 2) n
ON CONFLICT DO NOTHING
"""
FILL = f"""
INSERT INTO products SELECT i, i FROM generate_series(1, 60) i;
INSERT INTO customers SELECT i, 'e' || i, 61 - i FROM generate_series(1, 60) i;
{FILL_ORDERS}
"""
CHANGES = {
    "INSERT INTO customers VALUES ({a}, 'e{b}', (SELECT max(id) FROM customers WHERE id < {c}))": 12,
    "UPDATE customers SET email = 'e{b}' WHERE id = {a}": 8,
    "UPDATE customers SET referrer = {b} WHERE id = {a}": 4,
    "UPDATE customers SET id = {b} WHERE id = {a}": 8,
    "DELETE FROM customers WHERE id = {a}": 3,
    # Swap two unique values by way of a third.
    "CREATE TEMPORARY TABLE old AS SELECT id, email FROM customers WHERE id IN ({a}, {b}); "
    "UPDATE customers SET email = 'swapping' || id WHERE id IN ({a}, {b}); "
    "UPDATE customers SET email = coalesce((SELECT email FROM old WHERE old.id <> customers.id), 'e{c}') "
    "WHERE id IN ({a}, {b}); DROP TABLE old": 6,
    "INSERT INTO orders VALUES ({a}, {b}, repeat('{c}', 3000))": 8,
    "UPDATE orders SET customer = {b} WHERE id = {a}": 6,
    "UPDATE orders SET id = {b} WHERE id = {a}": 6,
    "DELETE FROM orders WHERE id = {a}": 3,
    # The line is inserted before the product that it references.
    "INSERT INTO sales.lines VALUES ({a}, {b}, {c}, {a}.000{b}); "
    "INSERT INTO products VALUES ({c}, NULL) ON CONFLICT (id) DO NOTHING": 8,
    "UPDATE sales.lines SET amount = amount * 3 + 1 WHERE order_id % 3 = {a} % 3": 2,
    "DELETE FROM sales.lines WHERE product = {a}; DELETE FROM products WHERE id = {a}": 2,
    "UPDATE products SET rank = 61 - rank": 1,
    f"SET CONSTRAINTS ALL IMMEDIATE; TRUNCATE orders CASCADE; SET CONSTRAINTS ALL DEFERRED; {FILL_ORDERS}": 0.2,
}
"""Statements and their weights. Many violate a constraint, and are rolled back."""


def change_at_random(tables: Tables, random: Random) -> None:
    """Run one transaction of a few statements."""
    # TRUNCATE can deadlock with CREATE PUBLICATION, which locks the same tables in another order.
    with suppress(psycopg.IntegrityError, psycopg.errors.DeadlockDetected), tables.connection.transaction():
        for statement in random.choices([*CHANGES], [*CHANGES.values()], k=random.randint(1, 5)):
            ids = {name: random.randint(1, IDS) for name in "abc"}
            with suppress(psycopg.IntegrityError), tables.connection.transaction():
                tables.run(statement.format(**ids))


@pytest.mark.storm
@pytest.mark.parametrize("seed", [1, 2])
def test_copy_of_related_tables_is_equal_after_kills(
    server, tables: Tables, tmp_path: Path, seed: int
) -> None:
    random = Random(seed)
    target = Tables(server)
    tables.run(SCHEMA, FILL)

    def start(victim: str) -> subprocess.Popen[bytes]:
        kill = [victim, random.randint(1, 120), random.randint(0, 20)]
        command = [sys.executable, RELAY, tmp_path / "data", tables.url, target.url, *kill, *NAMES]
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        return subprocess.Popen(
            [*map(str, command)], env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )

    def finish(process: subprocess.Popen[bytes]) -> int:
        try:
            _, errors = process.communicate(timeout=300)
        finally:
            process.kill()
        assert process.returncode in (0, -signal.SIGKILL) and b"has failed" not in errors, errors.decode()
        return process.returncode

    with target.connection:
        target.run(SCHEMA)
        exit_codes = []
        for kill in range(KILLS):
            process = start("sink" if kill % 2 else "source")
            process.stdout.readline()  # wait until the connectors have started
            for _ in range(TRANSACTIONS_PER_KILL):
                change_at_random(tables, random)
            exit_codes.append(finish(process))
        assert -signal.SIGKILL in exit_codes
        assert finish(start("none")) == 0
        for name in NAMES:
            rows = f"SELECT t::text FROM {name} t ORDER BY 1"
            assert target.run(rows) == tables.run(rows) != []
