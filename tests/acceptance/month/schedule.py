"""The incidents and the requests of each day.

An incident is a method of `Trial` and its target. That is a process, the `OWNER` of the directory, or a role,
which means the role's process that is not being measured.
"""

from itertools import count, islice

from tests.acceptance.month.fleet import NAMES, ROLES

DAYS = range(1, 31)
MEASURED_DAYS = range(8, 26)
"""On these days, the owner and one process of each other role keep running."""
BACKUP_DAY = 25
RESTORE_DAY = 27
RETENTION_DAYS = 4
OWNER = "owner"

BASKET_SIZES = [1] * 40 + [48] * 20
ORDERS_A_DAY = sum(BASKET_SIZES)
ORDER_IDS = 2 * ORDERS_A_DAY
"""Ids are reused, because the totals rightly keep a row for each. Their memory could not level off otherwise."""
PRODUCTS = [f"tea {number}" for number in range(16)]
OFFERS = [f"offer {day}" for day in range(DAYS.stop)]

TABLE_READERS = ["picking-0", "picking-1", "report-0", "report-1"]
PLANNED = {
    2: [("kill", OWNER)],
    # The join and the sink miss three cleanings, which is longer than tombstones are kept.
    3: [("stop", name) for name in TABLE_READERS],
    4: [("kill", OWNER)],
    5: [("restart", OWNER)],
    6: [("start", name) for name in TABLE_READERS],
    7: [("kill", OWNER), ("kill", "report-0"), ("kill", "report-1")],
    # Both releases run side by side until day 29.
    9: [("deploy", role) for role in ROLES],
    13: [("pause", OWNER)],
    16: [("pause_past_session", "picking")],
    20: [("restart", role) for role in ROLES],
    26: [("kill", OWNER)],
    28: [("kill", OWNER), ("pause", OWNER)],
    29: [("deploy", name) for name in NAMES],
    30: [("kill", OWNER)],
}


def incidents(rng):
    """Return the incidents by day. Each third of the measured days has a kill and a pause of every role."""
    by_day = {day: list(PLANNED.get(day, [])) for day in DAYS}
    for action in ("kill", "pause"):
        roles = [role for _ in range(3) for role in rng.sample(ROLES, len(ROLES))]
        for day, role in zip(MEASURED_DAYS, roles, strict=True):
            by_day[day].append((action, role))
    return by_day


def product_moves(rng, day):
    """Return pairs of a product and its new shelf. None deletes the previous day's special offer."""
    moves = [(name, rng.randrange(10**6)) for name in [*PRODUCTS, OFFERS[day]]]
    return [*moves, (OFFERS[day - 1], None)]


def baskets(rng, day):
    """Yield the day's requests, as pairs of a product and its orders by id."""
    numbers = count(day * ORDERS_A_DAY)
    for size in rng.sample(BASKET_SIZES, len(BASKET_SIZES)):
        orders = {str(number % ORDER_IDS): order(rng, number) for number in islice(numbers, size)}
        yield rng.choice([*PRODUCTS, OFFERS[day], OFFERS[day - 1]]), orders


def order(rng, number):
    return {
        "quantity": 9 if rng.random() < 0.01 else rng.randint(1, 8),  # The mailer retries the invoice for 9.
        "card": rng.choices([f"visa {number}", "flaky", "declined"], [992, 4, 4])[0],
        "gift": rng.random() < 0.2,
    }
