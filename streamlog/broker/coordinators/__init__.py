"""Coordinators, which run the state machines of `core` and store them in the partitions of an internal topic.

    request --name hashes to a partition--> that name's machine decides --> records --> applied, answered

Each group and each transactional id has its own state machine ("machine" for short), which runs on the broker
that leads its partition. To add another kind of coordinator, write:

 1. A `core.machine.Machine`, in which `handle` returns a decision, `apply` applies it and `replay` loads a
    record.
 2. A subclass of `Coordinator` that names the topic, creates machines and maps record keys to machine names.
 3. A request type (`CoordinatorRequest`) with an entry in `host.COORDINATORS`. Add the topic to
    `INTERNAL_TOPICS`.
 4. For metrics, the Kafka names of its events in `_KAFKA_NAMES` (`broker/metrics/counters.py`).
 5. For remote clients, its key type in `KINDS` (`wire/handlers/find_coordinator.py`). Each API also needs a
    handler in `SERVED` (`wire/handlers/requests.py`) and an authorization rule in `RULES`
    (`wire/handlers/authorization.py`).

In-process clients send requests with `coordinator_client.call`. The shared code handles topic creation,
loading, checkpoints, parked requests, deadlines, replication and leader changes. See
`tests/broker/coordinators/test_third_coordinator.py` for an example. A coordinator must complete any work on
other partitions itself, as `transaction_coordinator` does when a transaction ends.

| Module | Purpose |
|---|---|
| `host` | the registry of coordinators, and the broker's notifications to them |
| `coordinator`, `coordinator_shard`, `deadlines` | code shared by all coordinators |
| `group_coordinator`, `hosted_group`, `offset_commits` | groups |
| `transaction_coordinator`, `marker_sender` | transactional ids |
| `share_coordinator` | share groups |
| `member_heartbeats` | the heartbeat thread for in-process group members |

The client side is in `streamlog.cluster`: `coordinator_client` and `group_coordinator_client` find the
coordinator and send requests.
"""
