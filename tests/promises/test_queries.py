"""Joins, subqueries and sums of decimals resume from the state that an earlier release stored."""

from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.promises import queries
from tests.promises.archives import archives, extract, open_after
from tests.promises.queries import NESTED, SIMPLE, Account, Order, Payment, send_round
from tests.promises.write import WITHOUT_NESTED_QUERIES

Results = dict[str, list[tuple[Any, ...]]]


def expected_results(rounds: int) -> Results:
    """Compute the result of each query in plain Python."""
    orders = [order for number in range(rounds) for order in queries.orders(number)]
    payments = [payment for number in range(rounds) for payment in queries.payments(number)]
    latest, limits, countries = {}, {}, {}
    for number in range(rounds):
        latest.update(queries.accounts(number))
        limits.update(queries.limits(number))
        countries.update(queries.countries(number))
    accounts = sorted(account for account in latest.values() if account is not None)
    return {
        **results_of_orders(orders, payments),
        **results_of_accounts(accounts),
        "available": [(one.id, one.balance + limits[one.id]) for one in accounts if one.id in limits],
        "located": [(one.id, countries[one.city]) for one in accounts],
        "alarms": [("hall", 1)],
    }


def results_of_orders(orders: list[Order], payments: list[Payment]) -> Results:
    amounts = {payment.order_id: payment.amount for payment in payments}
    by_product = {key: [one for one in orders if one.product == key] for key in ("p0", "p1", "p2")}
    revenue = {key: sum(one.price * one.quantity for one in group) for key, group in by_product.items()}
    first, second, _ = sorted(revenue, key=revenue.__getitem__, reverse=True)
    by_price = Counter(one.price for one in orders)
    return {
        "titled": [(one.id, f"product {one.product[1:]}") for one in orders],
        "paid": [(one.id, one.price, amounts[one.id]) for one in orders if one.id in amounts],
        "revenue": [(key, revenue[key], max(one.price for one in by_product[key])) for key in revenue],
        "by_price": list(by_price.items()),
        "by_date": list(Counter(one.due for one in orders).items()),
        "sizes": list(Counter(by_price.values()).items()),
        "leaders": [(first, revenue[first], 1), (second, revenue[second], 2)],
        "matched": [(one.id, other.id) for one in orders for other in payments if one.price == other.amount],
        "unpaid": [(one.id,) for one in orders if one.id not in amounts],
        "settled": [(one.id, one.price) for one in orders if one.id in amounts],
        "offers": list({(one.product, one.price) for one in orders}),
    }


def results_of_accounts(accounts: list[Account]) -> Results:
    by_city = {city: [one for one in accounts if one.city == city] for city in queries.CITIES}
    highest = max(one.balance for one in accounts)
    return {
        "deposits": [
            (city, sum(one.balance for one in group), sum(one.score for one in group))
            for city, group in by_city.items()
        ],
        "richest": [(one.id, one.balance) for one in accounts if one.balance == highest],
        "running": [
            (one.id, one.score + (group[at - 1].score if at else 0))
            for group in by_city.values()
            for at, one in enumerate(group)
        ],
    }


@pytest.mark.parametrize("archive", archives("queries"), ids=lambda path: path.parent.name)
def test_queries_from_an_earlier_release_resume(
    archive: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    extract(archive, tmp_path)
    monkeypatch.chdir(tmp_path)
    created = SIMPLE if archive.parent.name in WITHOUT_NESTED_QUERIES else {**SIMPLE, **NESTED}
    names = [result.split()[1] for result in created]
    for rounds in (2, 3):
        with open_after(rounds, sync="off") as cluster:
            if rounds == 3:  # The archive has the input of the first two rounds.
                send_round(cluster, 2)
            results = {name: sorted(map(tuple, cluster.sql(f"SELECT * FROM {name}"))) for name in names}
        expected = expected_results(rounds)
        assert results == {name: sorted(expected[name]) for name in names}
