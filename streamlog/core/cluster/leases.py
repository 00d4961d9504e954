"""Broker leases, which determine the live brokers and which one may be the controller (sans-I/O).

    heartbeat    renew(broker 1)  |------------- session timeout -------------|
    monitor      check   check    check    check    check    check    check   |check: expired -> [1]

The table is kept in memory alongside the metadata log. It is rebuilt each time the directory is opened, by
calling `renew` for every unfenced broker in the image. The monitor is the code that checks the table
periodically. The table only reports expired leases; `broker_states.fence` acts on them.

Invariants:
 1. A lease expires only after the monitor has observed a full session timeout without a renewal. If a check
    comes later than `check_interval_ms` after the previous one, the extra time does not count. A monitor that
    was paused (debugger, suspended laptop, starved thread) therefore extends the sessions instead of fencing
    every broker.
 2. A broken connection (`drop`) ends a lease immediately. `expired` keeps reporting a lease until it is
    renewed (it is level-triggered), so a new controller finds the brokers that its predecessor had not yet
    fenced.
 3. The controller keeps its role while its lease is valid. After that, the first live broker that requests
    the role gets it.

Sources: Kafka `BrokerHeartbeatManager`, `BrokerHeartbeatTracker`; `broker.session.timeout.ms`,
`broker.heartbeat.interval.ms`. Invariant 1 is specific to streamlog. In Kafka the monitor runs on a different
machine, so it is not paused together with the brokers.
"""

_BROKEN_MS = -1


class LeaseTable:
    """The expiry time of each broker's lease, on the monitor's clock."""

    __slots__ = ("_ends_ms", "_checked_ms", "check_interval_ms", "session_timeout_ms")

    def __init__(self, session_timeout_ms: int, check_interval_ms: int) -> None:
        """Create a table that is checked every `check_interval_ms`, typically the heartbeat interval."""
        assert 0 < check_interval_ms <= session_timeout_ms, (check_interval_ms, session_timeout_ms)
        self.session_timeout_ms = session_timeout_ms
        self.check_interval_ms = check_interval_ms
        self._ends_ms: dict[int, int] = {}
        self._checked_ms: int | None = None

    def __repr__(self) -> str:
        return f"LeaseTable({self._ends_ms}, checked_ms={self._checked_ms})"

    # -- the brokers' side -----------------------------------------------------------------------------------

    def renew(self, broker_id: int, now_ms: int) -> None:
        """Renew a broker's lease. The first renewal starts the monitoring."""
        if self._checked_ms is None:
            self._checked_ms = now_ms
        self._ends_ms[broker_id] = now_ms + self.session_timeout_ms

    def drop(self, broker_id: int) -> None:
        """End a broker's lease immediately, because its connection broke."""
        self._ends_ms[broker_id] = _BROKEN_MS

    # -- the monitor's side ----------------------------------------------------------------------------------

    def expired(self, now_ms: int) -> list[int]:
        """Check the leases, and return the brokers whose leases have expired and not been renewed."""
        self._check(now_ms)
        return sorted(broker_id for broker_id, end_ms in self._ends_ms.items() if end_ms <= now_ms)

    def live(self, now_ms: int) -> list[int]:
        """Check the leases, and return the brokers whose leases are valid."""
        self._check(now_ms)
        return sorted(broker_id for broker_id, end_ms in self._ends_ms.items() if end_ms > now_ms)

    def may_take_control(self, broker_id: int, controller_id: int, now_ms: int) -> bool:
        """Return whether a broker is live and no other live broker is the controller."""
        live = self.live(now_ms)
        return broker_id in live and (controller_id == broker_id or controller_id not in live)

    def shorten(self, broker_id: int, by_ms: int) -> None:
        """Count time that the monitor has not observed against a broker that was unable to renew."""
        if broker_id in self._ends_ms:
            self._ends_ms[broker_id] -= by_ms

    def _check(self, now_ms: int) -> None:
        checked_ms = self._checked_ms
        if checked_ms is None or now_ms <= checked_ms:
            return
        self._checked_ms = now_ms
        late_ms = now_ms - checked_ms - self.check_interval_ms
        if late_ms <= 0:
            return
        for broker_id, end_ms in self._ends_ms.items():
            # An expired lease stays expired, because it is extended by less than the elapsed time.
            self._ends_ms[broker_id] = min(end_ms + late_ms, now_ms + self.session_timeout_ms)
