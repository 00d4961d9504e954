"""Clean up after guests that have died: their members leave and their transactions abort without a timeout.

    not connected --its file in guests/ is still locked--> check again later
                  --unlocked--> leave its groups, abort its transactions, delete the file

A guest that is merely stopped or reconnecting keeps its lock, so it never loses anything here. The file is
deleted last, so the next owner repeats an interrupted cleanup. Static members keep their sessions (KIP-345).
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from streamlog.broker.requests import api
from streamlog.broker.turns.pending import Tick, wait_until_processed
from streamlog.cluster import coordinator_client
from streamlog.core.cluster.cluster_image import TRANSACTION_STATE_TOPIC
from streamlog.core.group.group_events import LeaveGroup, LeavingMember
from streamlog.core.group.group_records import client_host_of
from streamlog.core.share.share_events import EndProcess
from streamlog.errors import StreamlogError
from streamlog.storage import guests
lazy from streamlog.cluster import share_groups
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.core.transaction.transaction import State

CHECK_MS_MAX: Final = 128
RETRY_MS: Final = 50


class Departures:
    """Watches the guests that are not connected to the host, and cleans up after those whose process has died.

    `_clean_up` runs in a worker thread, and the other methods in the host's thread.
    """

    def __init__(self, brokers: BrokerCluster, spawn: Callable[[Callable[[], None]], None]) -> None:
        self._brokers = brokers
        self._spawn = spawn
        self._location = brokers.directory.location
        self._absent = dict.fromkeys(guests.incarnations(self._location))
        self._pause_ms = 1
        self._check_ms = 0

    def connected(self, incarnation: str) -> None:
        self._absent.pop(incarnation, None)

    def disconnected(self, incarnation: str) -> None:
        # A dying process may close its socket before it releases its lock, so one check is not enough.
        self._absent[incarnation] = None
        self._pause_ms, self._check_ms = 1, 0

    def timeout_ms(self) -> int | None:
        """Return the time until `check` should be called again, or None if all guests are connected."""
        return max(0, self._check_ms - self._brokers.runtime.clock.monotonic_ms()) if self._absent else None

    def check(self) -> None:
        if self.timeout_ms() != 0:
            return
        self._check_ms = self._brokers.runtime.clock.monotonic_ms() + self._pause_ms
        self._pause_ms = min(2 * self._pause_ms, CHECK_MS_MAX)
        for incarnation in list(self._absent):
            if not guests.is_alive(self._location, incarnation):
                self._spawn(partial(self._clean_up, incarnation))
                del self._absent[incarnation]

    def _clean_up(self, incarnation: str) -> None:
        brokers = self._brokers
        guest = guests.read_guest(self._location, incarnation)
        while not brokers.closed:
            try:
                self._end_work_of(guest)
                break
            except StreamlogError as error:
                if not error.retriable:
                    return  # the timeouts still apply
            brokers.runtime.waiter().wait(RETRY_MS)
        if not brokers.closed:
            guests.remove(self._location, incarnation)

    def _end_work_of(self, guest: guests.GuestFile) -> None:
        brokers = self._brokers
        for broker in brokers.brokers:
            broker.environment.release_stale_readers()
            if guest.groups or guest.share_groups or guest.transactional_ids:
                wait_until_processed(broker, [broker.post(Tick())])  # its last requests may still be queued
        for transactional_id in guest.transactional_ids:
            self._abort(transactional_id, guest.incarnation)
        for group_id in guest.share_groups:
            share_groups.call(brokers, group_id, EndProcess(guest.incarnation))
        client_host = client_host_of(guest.incarnation)
        for group_id in guest.groups:
            hosted = brokers.coordinator.group(group_id)
            leaving = tuple(
                LeavingMember(member.member_id)
                for member in (() if hosted is None else hosted.view.members)
                if member.client_host == client_host and member.group_instance_id is None
            )
            if leaving:
                brokers.call_group(group_id, LeaveGroup(token=0, members=leaving))

    def _abort(self, transactional_id: str, incarnation: str) -> None:
        brokers = self._brokers
        if TRANSACTION_STATE_TOPIC not in brokers.topics:
            return
        broker = coordinator_client.find_coordinator(brokers, api.TransactionRequest, transactional_id)
        hosted = broker.coordinators.transactions.find(transactional_id)
        # Read the state before the holder. If a new producer takes over afterwards, it fences the abort.
        state = None if hosted is None else hosted.machine.state
        if brokers.metadata.transactional_ids.get(transactional_id) != incarnation:
            return
        if state is not None and state.state is State.ONGOING:
            abort = api.EndTxn(state.producer_id, state.producer_epoch, False)
            try:
                coordinator_client.call_transaction(brokers, transactional_id, abort)
            except StreamlogError as error:
                if error.retriable:
                    raise


def load_transactions(brokers: BrokerCluster) -> None:
    """Load the transaction coordinators when the host starts, so that they abort what the previous owner left open."""
    for broker in brokers.brokers:
        with suppress(StreamlogError):  # housekeeping tries again, and reports the error
            broker.coordinators.load_unfinished()
