"""A ledger whose writers make random transfers with `append_many`, and the rules that it must keep.

Each event is `[cents, transfer's ID]`. The total never changes, and no balance is ever negative. A confirmed
transfer is stored once, and one that was rejected with a conflict is not stored.
"""

import random
from collections import defaultdict
from itertools import accumulate
from typing import Any, Final
lazy from collections.abc import Mapping

from streamlog.errors import VersionConflictError
from streamlog.testing.checkers import InvariantViolatedError
lazy from streamlog.client.cluster.cluster import Cluster

ACCOUNTS: Final = ("a", "b", "c")
OPENING_CENTS: Final = 100


class Ledger:
    """One process's access to the ledger."""

    def __init__(self, cluster: Cluster, **options: Any) -> None:
        self._store = cluster.event_store("ledger", key="str", value="json", partitions=1, **options)

    def transfer(self, rng: random.Random, transfer_id: object, timeout: float | None = None) -> bool:
        """Move most of an account's money, so that two such transfers overdraw it. Return False after a conflict."""
        payer, payee = rng.sample(ACCOUNTS, 2)
        history = self._store.read(payer, timeout=timeout)
        balance = OPENING_CENTS + sum(event.value[0] for event in history)
        cents = int(balance * rng.uniform(0.6, 1))
        events = {payee: [[cents, transfer_id]], payer: [[-cents, transfer_id]]}
        try:
            self._store.append_many(events, expected={payer: history.version}, timeout=timeout)
        except VersionConflictError:
            return False
        return True

    def verify(self, results: Mapping[Any, bool]) -> None:
        """Check the whole history while nothing writes. `results` has those of the transfers that returned."""
        parts = defaultdict(list)
        for account in ACCOUNTS:
            history = self._store.read(account)
            if min(accumulate((event.value[0] for event in history), initial=OPENING_CENTS)) < 0:
                raise InvariantViolatedError("Ledger", f"account {account!r} was overdrawn")
            for event in history:
                parts[event.value[1]].append((event.offset, event.value[0]))
        for transfer_id, stored in parts.items():
            offset, cents = min(stored)
            if sorted(stored) != [(offset, cents), (offset + 1, -cents)]:
                raise InvariantViolatedError("Ledger", f"transfer {transfer_id} is stored as {stored}")
        for transfer_id, is_confirmed in results.items():
            if is_confirmed != (transfer_id in parts):
                problem = "confirmed but is missing" if is_confirmed else "rejected but is stored"
                raise InvariantViolatedError("Ledger", f"transfer {transfer_id} was {problem}")
