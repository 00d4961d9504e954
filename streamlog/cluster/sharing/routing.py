"""Put a guest's requests into the inboxes of the brokers that handle them.

Nothing is retried here. Errors go back to the guest, whose dispatcher keeps each producer's batches in order.
Callbacks run in whichever thread ran the turn, and may be called more than once.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import msgspec

from streamlog.broker.requests import api
from streamlog.broker.turns.pending import Pending
from streamlog.cluster.coordinator_client import find_coordinator
from streamlog.cluster.local_commits import leader_for, size_of
from streamlog.errors import ClosedError, NetworkError, StreamlogError, UnknownServerError
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.requests.commits import Commit
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.format.batch import Batch

type Entry = tuple[str, int, Batch, str | None, bool]
"""The fields of a `frames.ProduceEntry`: topic, partition, parsed batch, transactional ID and `joins_transaction`."""
type OnReply = Callable[[Any, StreamlogError | None], None]


def produce(
    brokers: BrokerCluster,
    entries: Sequence[Entry],
    acks: int,
    timeout_ms: int,
    on_results: Callable[[list[api.Produced]], None],
) -> list[Pending]:
    """Put a guest's batches into their leaders' inboxes, as one Produce request for each leader and transaction.

    Return those requests. `on_results` is called with the result of each entry once all have one.
    """
    results: list[Any] = [None] * len(entries)
    shares: dict[tuple[Broker, str | None, bool], list[int]] = {}
    for index, (topic, number, _, transactional_id, joins) in enumerate(entries):
        try:
            if joins and brokers.is_replicated:
                raise NetworkError("the cluster has replicas now, so the partition must be added first")
            shares.setdefault((brokers.leader(topic, number), transactional_id, joins), []).append(index)
        except StreamlogError as error:
            results[index] = api.Produced(-1, -1, -1, error)

    def answered(indexes: list[int], pending: Pending) -> None:
        error = for_guest(pending.error)
        for position, index in enumerate(indexes):
            results[index] = pending.reply[position] if error is None else api.Produced(-1, -1, -1, error)
        if None not in results:
            on_results(results)

    requests = []
    for (leader, transactional_id, joins), indexes in shares.items():
        batches, cost_bytes = [], 0
        for index in indexes:
            batches.append(entries[index][:3])
            cost_bytes += entries[index][2].size_bytes
        request = api.Produce(batches, acks, timeout_ms, None, transactional_id, joins_transaction=joins)
        requests.append(Pending(request, cost_bytes, partial(answered, indexes)))
        _put(leader, requests[-1])
    if not shares:
        on_results(results)
    return requests


def commit(brokers: BrokerCluster, request: Commit) -> Pending:
    """Put a guest's Commit into its leader's inbox. If there is no leader, the result has already failed."""
    pending = Pending(request, size_of(request))
    try:
        _put(leader_for(brokers, request), pending)
    except StreamlogError as error:
        pending.error, pending.done = error, True
    return pending


def results_of(commit: Pending) -> list[api.Produced]:
    """Return the reply to a finished Commit, with any error in the form of a refusal."""
    if commit.error is not None:
        return [api.Produced(-1, -1, -1, for_guest(commit.error))]
    results: list[api.Produced] = commit.reply
    return results


def end_transaction(
    brokers: BrokerCluster, request: api.CoordinatorRequest, produces: list[Pending], on_reply: OnReply
) -> None:
    """Enqueue an EndTxn so that it is committed together with its transaction's records.

    Those records are in the requests in `produces` that belong to the transaction. If a joint commit is impossible,
    as with replicas, `on_reply` receives a NetworkError.
    """
    after = tuple(produce for produce in produces if produce.request.transactional_id == request.name)  # type: ignore[attr-defined]
    if brokers.is_replicated or type(request.event) is not api.EndTxn or not after:
        on_reply(None, NetworkError("the transaction cannot end together with its records"))
    else:
        event = msgspec.structs.replace(request.event, after=after)
        coordinate(brokers, api.TransactionRequest(request.name, event), on_reply)


def coordinate(brokers: BrokerCluster, request: api.CoordinatorRequest, on_reply: OnReply) -> Pending | None:
    """Enqueue a request at its coordinator and return it. If there is no coordinator, reply with an error."""
    try:
        broker = find_coordinator(brokers, type(request), request.name)
    except StreamlogError as error:
        on_reply(None, for_guest(error))
        return None
    pending = Pending(request, 0, lambda done: on_reply(done.reply, for_guest(done.error)))
    _put(broker, pending)
    return pending


def advance(brokers: BrokerCluster) -> None:
    """Make the brokers process their enqueued requests in this thread.

    The replica fetches that the replies wait for are processed too.
    """
    if not brokers.is_replicated:
        brokers.broker.advance()
    elif brokers.runtime.may_help():
        peers = brokers.peers
        peers.fetch_scheduler.fetch_until(
            partial(_advance_each, brokers), lambda: not peers.has_parked_requests()
        )
    else:
        _advance_each(brokers)


def for_guest(error: BaseException | None) -> StreamlogError | None:
    """Convert a broker's exception to the error that a guest should receive.

    ClosedError becomes a retriable NetworkError, because the guest's cluster stays open when a broker or the owner
    closes.
    """
    if isinstance(error, ClosedError):
        return NetworkError("the broker went down")
    if error is None or isinstance(error, StreamlogError):
        return error
    return UnknownServerError(f"the directory's owner failed with {error!r}")


def _advance_each(brokers: BrokerCluster) -> None:
    for broker in brokers.brokers:
        broker.advance()


def _put(broker: Broker, pending: Pending) -> None:
    broker.put(pending)
    if broker.closed:
        broker.advance()  # this rejects the request; `advance` above skips a stopped broker
