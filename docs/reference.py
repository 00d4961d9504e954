"""Generate parts of the documentation from the code: options, errors, state diagrams and reference tables.

    python docs/reference.py            update them
    python docs/reference.py --check    only check that they are up to date, as the tests do

Each generated part is between `<!-- generated: NAME -->` and `<!-- end: NAME -->`. Other text is left alone.
"""

import argparse
import ast
import inspect
import re
import runpy
import sys
from annotationlib import Format
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from pathlib import Path

from streamlog import config, errors
from streamlog.cluster.dynamic_config import DYNAMIC_OPTIONS
from streamlog.config.option_rules import INT32_MAX, INT64_MAX
from streamlog.core.group.group_state import VALID_PREVIOUS, State
from streamlog.pitfalls.catalogue import PITFALLS

DOCS = Path(__file__).resolve().parent
PACKAGE = DOCS.parent / "streamlog"

# -- options -----------------------------------------------------------------------------------------------

KAFKA_DEFAULTS: dict[str, object] = {
    "auto_offset_reset": "latest",
    "isolation_level": "read_uncommitted",
    "retention_ms": 604_800_000,
    "batch_size": 16_384,
    "partitioner": "murmur2",
    "auto_create_topics": True,
    "offsets_retention_minutes": 10_080,
    "group_initial_rebalance_delay_ms": 3_000,
    "group_consumer_heartbeat_interval_ms": 5_000,
    "replica_high_watermark_checkpoint_interval_ms": 5_000,
}
"""Kafka's defaults, where streamlog's differ. docs/differences-from-kafka.md gives the reasons."""

STREAMLOG_ONLY = {
    "cluster": {
        "disk_bytes_max",
        "map_bytes",
        "max_readers",
        "flush_ms",
        "inbox_requests_max",
        "allow_network_fs",
    },
    "topic": {"event_store"},
    "producer": set(),
    "consumer": {"stop_at_end"},
    "share group": set(),
    "share consumer": {"stop_at_end"},
}
"""Options Kafka does not have."""

NOT_ENFORCED: set[str] = set()
"""Options that are read, for example for a metric or a listing, but not enforced."""

READ_ELSEWHERE = {"cleanup_policy"}
"""Options read through a property of their config."""


@cache
def names_in(path: Path) -> tuple[set[str], set[str]]:
    """Return a module's attribute names, and all names that it uses outside `except` clauses and `case` patterns."""
    attributes = set[str]()
    used = set[str]()
    caught = set[ast.AST]()
    for node in ast.walk(ast.parse(path.read_text())):  # a clause comes before its parts
        if type(node) is ast.Attribute:
            attributes.add(node.attr)
            if node not in caught:
                used.add(node.attr)
        elif type(node) is ast.Name and node not in caught:
            used.add(node.id)
        elif type(node) is ast.ExceptHandler and node.type is not None:
            caught.update(ast.walk(node.type))
        elif type(node) is ast.MatchClass:
            caught.update(ast.walk(node.cls))
    return attributes, used


@cache
def attributes_read() -> set[str]:
    """Return every attribute name that the library reads outside the option tables."""
    return {
        name
        for path in PACKAGE.rglob("*.py")
        if path.parent.name != "config" and path.name != "options.py"
        for name in names_in(path)[0]
    } - NOT_ENFORCED | READ_ELSEWHERE


def without_effect(role: str) -> set[str]:
    """Return the options that are parsed and validated but never read."""
    from streamlog.config.cluster_config import TOPIC_DEFAULTS

    read = attributes_read()
    unused = {option.name for option in config.describe(role) if option.name not in read}
    if role == "cluster":
        source = {cluster: topic for topic, cluster in TOPIC_DEFAULTS.items()}
        unused = {name for name in unused if name not in source or source[name] not in read}
    return unused


TOPIC_DEFAULT = r"Default for the topic option (`[\w.]+`)(; -1 means no limit)?\."
"""The description of a cluster option whose row would repeat that of a topic option."""

KAFKA_DEFAULT = r" Kafka(?:'s default| enables this by default)\b.*?\.(?= |$)"
"""A sentence that would repeat the table of defaults in docs/differences-from-kafka.md."""


def options_table(role: str) -> Iterator[str]:
    unused = without_effect(role)
    yield "| Option | Kafka name | Default | Valid values | Description |"
    yield "|---|---|---|---|---|"
    topic_defaults = []
    for option in config.describe(role):
        marks = ("°" if option.name in STREAMLOG_ONLY[role] else "") + ("†" if option.name in unused else "")
        marks += "‡" if role == "cluster" and option.name in DYNAMIC_OPTIONS else ""
        if topic_option := re.fullmatch(TOPIC_DEFAULT, option.doc):
            topic_defaults.append(f"| `{option.name}`{marks} | `{option.dotted}` | {topic_option[1]} |")
            continue
        default = f"`{format_default(option.default)}`"
        differs = option.name in KAFKA_DEFAULTS and option.dotted != "share.isolation.level"
        if differs or option.dotted == "share.heartbeat.interval.ms":
            default = f"**{default}**"
        dotted = "" if option.name in STREAMLOG_ONLY[role] else f"`{option.dotted}`"
        allowed = option.allowed.replace('"none", ', "") if role == "share group" else option.allowed
        doc = (
            re.sub(KAFKA_DEFAULT, "", option.doc) if differs and not role.startswith("share") else option.doc
        )
        yield f"| `{option.name}`{marks} | {dotted} | {default} | {cell(brief(allowed))} | {cell(doc)} |"
    if topic_defaults:
        yield from ("", "These set the default of a [topic option](#topic), and take the same values:", "")
        yield from ("| Option | Kafka name | Topic option |", "|---|---|---|", *topic_defaults)


ABBREVIATIONS = {
    str(INT32_MAX): "2³¹-1",
    ' (or the string "true" or "false")': "",
    "an integer from ": "",
    "an integer >=": "≥",
    "an integer (negative for no limit)": "integer; negative for no limit",
    "a number from ": "",
    "a string of 1 to 32_767 bytes": "string",
    "one of ": "",
    "None, a callable, a serde, or the name of one": "[serde](guide.md#serialization)",
}
"""Abbreviations for the tables. docs/options.md explains them once, whereas error messages spell them out."""


def brief(allowed: str) -> str:
    for phrase, abbreviation in ABBREVIATIONS.items():
        allowed = allowed.replace(phrase, abbreviation)
    return allowed


def format_default(value: object) -> str:
    if isinstance(value, tuple):
        return "[" + ", ".join(f'"{word}"' for word in value) + "]"
    if isinstance(value, str):
        return f'"{value}"'
    if value == INT64_MAX:
        return "2**63-1"
    if value == INT32_MAX:
        return "2**31-1"
    return (
        f"{value:_}"
        if isinstance(value, int) and not isinstance(value, bool) and value >= 10_000
        else str(value)
    )


def cell(text: str) -> str:
    return text.replace("|", "\\|")


# -- errors ------------------------------------------------------------------------------------------------

ERROR_FILES = {PACKAGE / "errors" / name for name in ("__init__.py", "protocol.py", "security.py")}


@cache
def names_used() -> set[str]:
    """Return the names that the library uses outside `except` clauses and `case` patterns."""
    return {name for path in PACKAGE.rglob("*.py") if path not in ERROR_FILES for name in names_in(path)[1]}


def classes() -> list[type[errors.StreamlogError]]:
    """Return all error classes: Kafka's in order of error code, then streamlog's own by name."""
    found = {
        value
        for name in errors.__all__
        if isinstance(value := getattr(errors, name), type) and issubclass(value, errors.StreamlogError)
    }
    return sorted(found, key=lambda c: (c.code < 0, c.code, c.__name__))


def errors_table() -> Iterator[str]:
    yield "| Error | Base classes | Code | Flags | Cause | What to do |"
    yield "|---|---|---|---|---|---|"
    for error in filter(reaches_users, classes()):
        flags = [flag for flag in ("retriable", "fatal", "indefinite") if getattr(error, flag)]
        code = str(error.code) if error.code >= 0 else ""
        doc = " ".join((error.__doc__ or "").split())
        yield (
            f'| <a id="{error.__name__}"></a>`{error.__name__}` | {", ".join(base_classes(error))} | {code}'
            f" | {', '.join(flags)} | {cell(doc)} | {cell(ADVICE.get(error.__name__, ''))} |"
        )


def reaches_users(error: type[errors.StreamlogError]) -> bool:
    return is_raised(error) and not ADVICE[error.__name__].startswith(HANDLED)


def error_names(wanted: Callable[[type[errors.StreamlogError]], bool]) -> Iterator[str]:
    """List the matching errors by name and code only, since their docstrings describe them."""
    yield ", ".join(
        f'<a id="{error.__name__}"></a>`{error.__name__}` ({error.code})'
        for error in filter(wanted, classes())
    )


def base_classes(error: type[errors.StreamlogError]) -> list[str]:
    """Return the error's direct base classes, except StreamlogError and Exception."""
    direct = [base.__name__ for base in error.__bases__ if base not in (errors.StreamlogError, Exception)]
    return [f"`{name}`" for name in direct]


def is_raised(error: type[errors.StreamlogError]) -> bool:
    """Return whether the library raises the error or one of its subclasses."""
    return any(issubclass(other, error) and other.__name__ in names_used() for other in classes())


SEE_MESSAGE = ""
"""The advice for an error whose cause or message says what to do."""

ADVICE = {
    "AuthenticationError": "Check `ssl.ca.location`, and that `security.protocol` matches the listener.",
    "AuthorizationError": SEE_MESSAGE,
    "BrokerNotAvailableError": "Check the host and port in the URL, or start a broker.",
    "SaslAuthenticationError": "Check `sasl.mechanism`, `sasl.username` and `sasl.password`.",
    "UnknownServerError": "See `__cause__` or the Kafka broker's log.",
    "BrokerIdNotRegisteredError": SEE_MESSAGE,
    "BufferExhaustedError": "Retry later, send more slowly, or increase `buffer_memory` or `max_block_ms`.",
    "ClosedError": SEE_MESSAGE,
    "ClusterLockedError": (
        '[Share the directory](processes.md) with `shared=True` in every process, open it with `mode="r"`, or '
        "stop that process (`.pid`)."
    ),
    "CommitFailedError": (
        "Poll to rejoin; uncommitted records are redelivered to their new owner. Process fewer records per "
        "poll."
    ),
    "ConfigError": SEE_MESSAGE,
    "IncompatibleSchemaError": SEE_MESSAGE,
    "InvalidRecordStateError": "The job may run again. Renew its lock, or increase `record_lock_duration_ms`.",
    "JobFailedError": "Read the cause in the letter's headers, fix the worker and resend the letter.",
    "ShareSessionNotFoundError": "Internal: Kafka clients open a new share session.",
    "InvalidShareSessionEpochError": "Internal: Kafka clients open a new share session.",
    "ShareSessionLimitReachedError": "Internal: Kafka clients retry until a share session is free.",
    "InvalidSchemaError": SEE_MESSAGE,
    "QueryCancelledError": SEE_MESSAGE,
    "SchemaNotFoundError": "Check the subject, version or id with `streamlog schemas`.",
    "SchemaRegistryError": SEE_MESSAGE,
    "SchemaRegistryUnavailableError": "Retry later. Groups, streams and sinks retry automatically.",
    "BenchmarkError": SEE_MESSAGE,
    "ConnectorError": "Fix the cause given in the message, then call `worker.restart(name)`.",
    "CoordinatorLoadInProgressError": "Internal: the client retries.",
    "CoordinatorNotAvailableError": SEE_MESSAGE,
    "CorruptRecordError": "Run `streamlog verify` to find the extent. Seek past `.offset`, or restore a backup.",
    "CorruptStoreError": "Run `streamlog verify`, and restore a backup.",
    "DeliveryError": "Fix the problem in `__cause__`, then resend the records in `.failed`.",
    "InvalidRequiredAcksError": "Internal: only Kafka clients can send another value.",
    "UnsupportedVersionError": "Upgrade the client or streamlog.",
    "ListenerError": "Use another port (0 picks a free one), or configure authentication.",
    "ClusterAuthorizationError": SEE_MESSAGE,
    "GroupAuthorizationError": "Add an ACL that allows READ on the group.",
    "IllegalSaslStateError": "Internal: Kafka clients authenticate once, at the start of a connection.",
    "SecurityDisabledError": "Internal: only Kafka clients manage ACLs and credentials.",
    "DuplicateResourceError": "Internal: only Kafka clients manage credentials.",
    "UnacceptableCredentialError": "Internal: only Kafka clients manage credentials.",
    "TopicAuthorizationError": SEE_MESSAGE,
    "TransactionalIdNotFoundError": "Internal: only Kafka clients describe a transactional ID.",
    "InvalidRegularExpressionError": "Internal: only Kafka clients send patterns to the broker.",
    "TransactionalIdAuthorizationError": "Add an ACL that allows WRITE on the transactional id.",
    "UnsupportedSaslMechanismError": SEE_MESSAGE,
    "DamagedFileError": "Download or copy the file again. The data before the corruption has been read.",
    "DeserializationError": "Fix the deserializer, or seek to `.next_offset` to skip the record.",
    "DiskFullError": SEE_MESSAGE,
    "ElectionNotNeededError": SEE_MESSAGE,
    "EligibleLeadersNotAvailableError": "Start one of the partition's brokers.",
    "FencedInstanceIdError": SEE_MESSAGE,
    "FencedMemberEpochError": "Internal: the client releases its partitions and rejoins.",
    "StaleMemberEpochError": "Internal: the client retries after its next heartbeat.",
    "UnreleasedInstanceIdError": "Close the other member, or wait until its session expires.",
    "UnsupportedAssignorError": "Set `group.remote.assignor` to `uniform` or `range`.",
    "FencedLeaderEpochError": "Internal: the client refreshes its metadata and retries.",
    "ForeignThreadError": "Start the thread with `simulation.spawn`.",
    "FetchSessionIdNotFoundError": "Internal: the client falls back to fetching without a session.",
    "GroupIdNotFoundError": SEE_MESSAGE,
    "GroupMaxSizeReachedError": SEE_MESSAGE,
    "GroupSubscribedToTopicError": "Internal: only Kafka clients delete single offsets.",
    "IllegalGenerationError": "Internal: the member rejoins, and a commit raises `CommitFailedError`.",
    "IllegalStateError": SEE_MESSAGE,
    "InconsistentGroupProtocolError": "Give all members a common `group.protocol` and `partition_assignment_strategy`.",
    "IneligibleReplicaError": "Internal: the leader proposes a different ISR.",
    "InvalidGroupIdError": 'Use `cluster.consumer_group("name", ...)`.',
    "InvalidPartitionsError": SEE_MESSAGE,
    "ConcurrentTransactionsError": "Internal: the producer retries.",
    "InvalidProducerIdMappingError": "Close this producer and create a new one.",
    "InvalidTransactionTimeoutError": SEE_MESSAGE,
    "ProducerFencedError": SEE_MESSAGE,
    "ProducerBusyError": "Keep transactions short, or give each thread its own producer and transactional ID.",
    "VersionConflictError": "Read the key again, decide again, and append with the new version.",
    "TopologyChangedError": (
        "The message describes the change. Rename the store, or rebuild it with `app.reset(name)`."
    ),
    "RowConflictError": SEE_MESSAGE,
    "TransactionAbortableError": (
        "Retry in a new transaction. A failed `commit()` has already aborted this one, as has leaving the "
        "`with` block with an exception. Otherwise call `abort()` first."
    ),
    "InvalidProducerEpochError": (
        "Abort the transaction and begin a new one. If that raises `ProducerFencedError`, close the producer."
    ),
    "UnstableOffsetCommitError": "Internal: the consumer retries.",
    "InvalidRecordError": "Give the record a key. If another record in its batch caused the error, resend it.",
    "InvalidReplicaAssignmentError": SEE_MESSAGE,
    "InvalidReplicationFactorError": SEE_MESSAGE,
    "InvalidRequestError": "This is a bug in the client. Please report it.",
    "InvalidSessionTimeoutError": SEE_MESSAGE,
    "InvalidTimestampError": SEE_MESSAGE,
    "InvalidTopicError": "Use 1 to 249 characters from `a-z A-Z 0-9 . _ -`.",
    "InvalidTxnStateError": "This is a bug in the client. Please report it.",
    "InvalidUpdateVersionError": "Internal: the leader refreshes its state and proposes the change again.",
    "LeaderNotAvailableError": "`send` and `poll` retry automatically. Otherwise, start one of the brokers in `.isr`.",
    "LogTruncationError": "Seek to `.next_offset` or another offset. Records that were read from there on are lost.",
    "MemberIdRequiredError": "Internal: the client rejoins with the member id that it was given.",
    "NetworkError": "`send` and `poll` retry automatically. `cluster.brokers` shows which brokers are down.",
    "NetworkFileSystemError": "Use a local directory, or set `allow_network_fs` at your own risk.",
    "NewLeaderElectedError": "Internal: the former leader becomes a follower.",
    "NoOffsetForPartitionError": 'Call `seek`, or set `auto_offset_reset` to `"earliest"` or `"latest"`.',
    "NoReassignmentInProgressError": SEE_MESSAGE,
    "NonEmptyGroupError": SEE_MESSAGE,
    "NotAStreamlogDirectoryError": SEE_MESSAGE,
    "NotControllerError": "Internal: the request is retried.",
    "StaleDirectoryError": "Close the cluster and open the path again.",
    "NotCoordinatorError": "Internal: the client finds the coordinator again and retries.",
    "NotEnoughReplicasAfterAppendError": "Start more brokers. Resending the records can duplicate them.",
    "NotEnoughReplicasError": "Start brokers until enough replicas are in sync, or lower `min.insync.replicas`.",
    "NotLeaderOrFollowerError": "Refresh the metadata and retry, unless the topic was deleted.",
    "OffsetMetadataTooLargeError": SEE_MESSAGE,
    "OffsetNotAvailableError": SEE_MESSAGE,
    "OffsetOutOfRangeError": "Use an offset in the range given in the message, or set `auto_offset_reset`.",
    "OutOfOrderSequenceError": "Internal: the producer starts a new epoch and retries.",
    "PolicyViolationError": "To delete records, include `delete` in `cleanup.policy`.",
    "PreferredLeaderNotAvailableError": SEE_MESSAGE,
    "ReadOnlyError": SEE_MESSAGE,
    "ReadersFullError": SEE_MESSAGE,
    "RebalanceInProgressError": "Poll to rejoin, then retry. `commit()` does this automatically.",
    "RecordTooLargeError": SEE_MESSAGE,
    "ReentrantCallError": "In a handler, only call `send`. Wait for its result outside the handler.",
    "ReplicaNotAvailableError": "Internal: the follower retries.",
    "ResourceNotFoundError": SEE_MESSAGE,
    "SerializationError": SEE_MESSAGE,
    "SimulationStalledError": "Add timeouts to the waits, or add an actor that does what they are waiting for.",
    "SqlError": SEE_MESSAGE,
    "StaleBrokerEpochError": "Internal: the broker registers again.",
    "StorageError": "Check the error's cause. Close the cluster, fix the disk and reopen it.",
    "StoreForkedError": 'Open the cluster and its clients after the fork, or use the `"spawn"` start method.',
    "StoreFullError": (
        "Shorten retention, call `delete_records`, increase `disk_bytes_max`, or stop the reader named in the message."
    ),
    "StreamProcessingError": "Fix the record or the step named in the message, or set `on_error`.",
    "StreamlogError": SEE_MESSAGE,
    "StreamlogTimeoutError": "Check whether the write succeeded before you retry it.",
    "TopicAlreadyExistsError": (
        "Use another name, or pass `exist_ok=True` to accept a topic with matching partitions, replication "
        "factor and options."
    ),
    "TransactionCoordinatorFencedError": "Internal: the new coordinator writes the marker.",
    "TopicDeletionDisabledError": SEE_MESSAGE,
    "UnknownLeaderEpochError": "Internal: the follower retries.",
    "UnknownMemberIdError": "Internal: the member rejoins, and a commit raises `CommitFailedError`.",
    "UnknownNameError": SEE_MESSAGE,
    "UnknownTopicIdError": "Retry, unless the topic was deleted.",
    "UnknownTopicOrPartitionError": (
        "Use a name from `cluster.topics`, create the topic, or open with `auto_create_topics=True`."
    ),
    "UnsupportedCompressionTypeError": 'Use `"zstd"`, which is always available.',
    "UnsupportedFormatError": SEE_MESSAGE,
    "UnsupportedOperationError": SEE_MESSAGE,
}
"""Advice for every error that this version raises. The error's docstring gives the cause."""

HANDLED = "Internal:"
"""The prefix of the advice for errors that the library's own clients and brokers handle."""


# -- groups ------------------------------------------------------------------------------------------------


def states_diagram() -> Iterator[str]:
    yield "```mermaid"
    yield "stateDiagram-v2"
    yield "    [*] --> Empty"
    for state in State:
        for previous in sorted(VALID_PREVIOUS[state], key=list(State).index):
            yield f"    {previous.value} --> {state.value}"
    yield "    Dead --> [*]"
    yield "```"


def transactions_diagram() -> Iterator[str]:
    """Draw the state diagram of a transactional ID."""
    from streamlog.core.transaction import transaction

    yield "```mermaid"
    yield "stateDiagram-v2"
    yield "    [*] --> EMPTY"
    for state in transaction.State:
        for previous in sorted(transaction.VALID_PREVIOUS[state], key=list(transaction.State).index):
            yield f"    {previous.name} --> {state.name}"
    yield "```"


# -- replication -------------------------------------------------------------------------------------------
# The diagrams are derived from the controller's code, by applying each of its decisions to every reachable
# state and recording the result.


class ClusterState:
    """A cluster image, with the metadata records that produced it."""

    def __init__(self, records: tuple[object, ...] = ()) -> None:
        from streamlog.core.cluster.cluster_image import ClusterImage

        self.records = records
        self.image = ClusterImage()
        for record in records:
            self.image.apply(record)  # type: ignore[arg-type]

    def then(self, records: Iterable[object]) -> ClusterState:
        return ClusterState((*self.records, *records))


def transitions(
    first: ClusterState,
    decisions: Callable[[ClusterState], Iterator[tuple[str, ClusterState]]],
    key: Callable[[ClusterState], object],
) -> Iterator[tuple[ClusterState, str, ClusterState]]:
    """Yield every transition from every reachable state."""
    seen = {key(first)}
    waiting = [first]
    while waiting:
        before = waiting.pop(0)
        for event, after in decisions(before):
            yield before, event, after
            if key(after) not in seen:
                seen.add(key(after))
                waiting.append(after)


def broker_state(cluster: ClusterState, broker_id: int) -> str:
    broker = cluster.image.brokers.get(broker_id)
    if broker is None:
        return "Unknown"
    return "Fenced" if broker.fenced else "ShuttingDown" if broker.shutting_down else "Active"


def broker_decisions(before: ClusterState) -> Iterator[tuple[str, ClusterState]]:
    from streamlog.core.cluster import broker_states as rules

    image = before.image
    if 1 not in image.brokers or image.brokers[1].broker_epoch < 3:  # three epochs cover all transitions
        yield "registration", before.then(rules.register(image, 1, "incarnation"))
    if 1 in image.brokers:
        yield "first lease", before.then(rules.unfence(image, [1]))
        yield "session expired or connection lost", before.then(rules.fence(image, [1]))
        if not image.brokers[1].fenced:
            yield "controlled shutdown", before.then(rules.controlled_shutdown(image, 1).records)


def broker_steps() -> dict[tuple[str, str], list[str]]:
    """Map each (state, next state) of a broker to the events that cause the transition."""
    steps = transitions(
        ClusterState(),
        broker_decisions,
        lambda cluster: (broker_state(cluster, 1), tuple(cluster.image.brokers.items())),
    )
    return merged((broker_state(a, 1), event, broker_state(b, 1)) for a, event, b in steps)


def merged(steps: Iterable[tuple[str, str, str]]) -> dict[tuple[str, str], list[str]]:
    found: dict[tuple[str, str], list[str]] = {}
    for before, event, after in steps:
        events = found.setdefault((before, after), [])
        if before != after and event not in events:
            events.append(event)
    return {pair: events for pair, events in found.items() if events}


def state_diagram(steps: dict[tuple[str, str], list[str]], first: str) -> Iterator[str]:
    yield "```mermaid"
    yield "stateDiagram-v2"
    yield f"    [*] --> {first}"
    for (before, after), events in steps.items():
        yield f"    {before} --> {after}: {'; '.join(events)}"
    yield "```"


def brokers_diagram() -> Iterator[str]:
    return state_diagram(broker_steps(), "Unknown")


REPLICAS = (0, 1, 2)


def partition_state(cluster: ClusterState) -> str:
    partition = cluster.image.partition("t", 0)
    if partition.leader < 0:
        return "Offline"
    return "InSync" if set(partition.isr) == set(partition.replicas) else "UnderReplicated"


def partition_key(cluster: ClusterState) -> object:
    partition = cluster.image.partition("t", 0)
    fenced = tuple(broker for broker in REPLICAS if not cluster.image.is_active(broker))
    return partition.leader, partition.isr, fenced, partition.is_recovering


def first_partition() -> ClusterState:
    from streamlog.core.cluster import broker_states as rules
    from streamlog.core.cluster.topic_changes import decide_create_topic

    cluster = ClusterState()
    for broker in REPLICAS:
        cluster = cluster.then(rules.register(cluster.image, broker, "incarnation"))
        cluster = cluster.then(rules.unfence(cluster.image, [broker]))
    return cluster.then([decide_create_topic(cluster.image, "t", "id", 1, 3, {})])


def partition_decisions(before: ClusterState) -> Iterator[tuple[str, ClusterState]]:
    from streamlog.core.cluster import broker_states as rules
    from streamlog.core.cluster import elections, isr_changes

    image = before.image
    partition = before.image.partition("t", 0)
    for broker in REPLICAS:
        if image.is_active(broker):
            role = (
                "leader fails"
                if broker == partition.leader
                else "in-sync follower fails"
                if broker in partition.isr
                else "out-of-sync follower fails"
            )
            yield role, before.then(rules.fence(image, [broker]))
        else:
            role = (
                "last in-sync replica returns" if broker in partition.isr else "out-of-sync replica returns"
            )
            yield role, before.then(rules.unfence(image, [broker]))
    if partition.leader >= 0:
        leader = partition.leader
        for broker in REPLICAS:
            if broker == leader or not image.is_active(broker):
                continue
            is_member = broker in partition.isr
            isr = tuple(b for b in (*partition.isr, broker) if b != broker or not is_member)
            proposal = isr_changes.Proposal(
                leader,
                image.brokers[leader].broker_epoch,
                "id",
                0,
                partition.leader_epoch,
                partition.partition_epoch,
                isr,
            )
            event = "follower lags" if is_member else "follower catches up"
            yield event, before.then(isr_changes.alter_partition(image, proposal).records)
    unclean = elections.elect_leaders(image, [("t", 0)], "unclean")
    if unclean.records:
        yield "unclean election", before.then(unclean.records)


@cache
def partition_steps() -> list[tuple[ClusterState, str, ClusterState]]:
    return list(transitions(first_partition(), partition_decisions, partition_key))


def partitions_diagram() -> Iterator[str]:
    steps = merged((partition_state(a), event, partition_state(b)) for a, event, b in partition_steps())
    return state_diagram(steps, "InSync")


def partition_events_table() -> Iterator[str]:
    """Tabulate the effects of each event across all states in which it can occur."""
    found: dict[str, dict[str, set[str]]] = {}
    for before, event, after in partition_steps():
        old = before.image.partition("t", 0)
        new = after.image.partition("t", 0)
        effects = found.setdefault(event, {"in sync": set(), "leader": set(), "epoch": set()})
        growth = len(new.isr) - len(old.isr)
        changed = (
            "unchanged"
            if new.isr == old.isr
            else "grows"
            if growth > 0
            else "shrinks"
            if growth < 0
            else "replaced"
        )
        effects["in sync"].add(changed)
        effects["leader"].add(
            "unchanged" if new.leader == old.leader else "no leader" if new.leader < 0 else "new leader"
        )
        effects["epoch"].add("increases" if new.leader_epoch > old.leader_epoch else "unchanged")
    yield "| Event | ISR | Leader | Leader epoch |"
    yield "|---|---|---|---|"
    for event, effects in found.items():
        cells = [" or ".join(sorted(effects[name])) for name in ("in sync", "leader", "epoch")]
        yield f"| {event} | {' | '.join(cells)} |"


# -- the command line --------------------------------------------------------------------------------------


SHARED_BY_ALL = {"help", "dir", "json", "quiet", "debug"}
SHARED_COMMANDS_MIN = 3
"""An option with identical help in at least this many commands is documented once, above them."""
REPEATED_WORDS_MIN = 20
"""A command refers to an earlier one if the options that they have in common take this many words."""


@cache
def all_commands() -> dict[str, argparse.ArgumentParser]:
    from streamlog.cli.arguments import build_parser

    found = {}
    for name, parser in subparsers(build_parser()):
        below = {f"{name} {subname}": leaf for subname, leaf in subparsers(parser)}
        found |= below or {name: parser}
    return found


@cache
def shared_options() -> dict[str, list[str]]:
    """Map the row of each shared option to the names of the commands that have it."""
    found: dict[str, list[str]] = {}
    for name, parser in all_commands().items():
        for action in parser._actions:
            if action.help and action.dest not in SHARED_BY_ALL:
                found.setdefault(row(action), []).append(name)
    return {option: names for option, names in found.items() if len(names) >= SHARED_COMMANDS_MIN}


def commands() -> Iterator[str]:
    yield "### Shared options"
    yield ""
    by_commands: dict[str, list[str]] = {}
    for option, names in shared_options().items():
        listed = ", ".join(f"`{name}`" for name in with_families(names))
        label = "all commands" if len(names) == len(all_commands()) else listed
        by_commands.setdefault(label, []).append(option)
    for label, options in by_commands.items():
        yield from (f"For {label}:", "", *options, "")
    earlier: dict[str, list[str]] = {}
    for name, parser in all_commands().items():
        yield from command(name, parser, earlier)


def with_families(names: list[str]) -> list[str]:
    """Replace the subcommands of a command with its name, if all of them are listed."""
    incomplete = {name.split()[0] for name in all_commands() if name not in names}
    return list(dict.fromkeys(name if name.split()[0] in incomplete else name.split()[0] for name in names))


def subparsers(parser: argparse.ArgumentParser) -> Iterator[tuple[str, argparse.ArgumentParser]]:
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            names: dict[argparse.ArgumentParser, str] = {}
            for name, below in action.choices.items():
                names.setdefault(below, name)  # the later names are aliases
            yield from ((name, below) for below, name in names.items())


def command(name: str, parser: argparse.ArgumentParser, earlier: dict[str, list[str]]) -> Iterator[str]:
    """Describe a command, and add its rows to `earlier`, so that later commands can refer to them."""
    own = [
        action
        for action in parser._actions
        if action.dest not in SHARED_BY_ALL and action.help != argparse.SUPPRESS
    ]
    usage = ["streamlog", name]
    for action in own:
        if not action.option_strings:
            what = str(action.metavar or action.dest)
            usage.append(
                {"*": f"[{what} ...]", "+": f"{what} ...", "?": f"[{what}]"}.get(str(action.nargs), what)
            )
    yield f"### {name}"
    yield ""
    if len(usage) > 2:  # otherwise it would repeat the heading
        yield f"`{' '.join(usage)}`"
        yield ""
    yield (parser.description or "").partition("\n\n")[0]  # --help has the rest and the examples
    shared = shared_options()
    options = [
        row(action) for action in own if (action.option_strings or action.help) and row(action) not in shared
    ]
    for other, rows in earlier.items():
        same = [
            action
            for action in own
            if action.option_strings and row(action) in options and row(action) in rows
        ]
        if sum(len(row(action).split()) for action in same) >= REPEATED_WORDS_MIN:
            flags = ", ".join(f"`{action.option_strings[0]}`" for action in same)
            options = [option for option in options if option not in map(row, same)]
            options.append(f"* {flags}: as in [{other}](#{other.replace(' ', '-')})")
    earlier[name] = options
    if options:
        yield ""
        yield from options
    yield ""


def row(action: argparse.Action) -> str:
    return f"* {option_syntax(action)}: {(action.help or '').strip()}"


def option_syntax(action: argparse.Action) -> str:
    if not action.option_strings:
        return f"`{action.metavar or action.dest}`"
    value = (
        ""
        if action.nargs == 0
        else str(
            action.metavar
            or ("{" + ",".join(map(str, action.choices)) + "}" if action.choices else action.dest.upper())
        )
    )
    return ", ".join(f"`{option} {value}`" if value else f"`{option}`" for option in action.option_strings)


# -- asyncio -----------------------------------------------------------------------------------------------

FORMS: dict[str, tuple[str, str]] = {
    "context manager": ("`with x as y:`", "`async with x as y:`"),
    "iterable": ("`for record in x:`", "`async for record in x:`"),
    "property, now awaited": ("**a property:** `x.name`", "**a method to await:** `await x.name()`"),
    "awaited": ("`x.name(...)`", "`await x.name(...)`"),
    "awaitable": ("`x.name(...).result()`", "`await x.name(...)`; the call sends even without `await`"),
    "query": (
        "`for row in x.name(...)`",
        "`await x.name(...)` for all rows, or `async for row in x.name(...)`",
    ),
    "method": ("`x.name(...)`", "`x.name(...)`, unchanged: do not await"),
    "property": ("`x.name`", "`x.name`, unchanged: do not await"),
    "new": ("not available", "`await x.name(...)`"),
    "absent": ("`x.name`, `x.name(...)`", "not available"),
}
"""Each form of use, as written in the blocking API and in `streamlog.aio`."""


def aio_form(blocking: type, aio_class: type, name: str) -> str:
    """Return the key in FORMS for a public name of a blocking class and its asyncio counterpart."""
    blocking_member, aio_member = (
        inspect.getattr_static(owner, name, None) for owner in (blocking, aio_class)
    )
    if aio_member is None:
        return "absent"
    if inspect.iscoroutinefunction(aio_member):
        if blocking_member is None:
            return "new"
        return "awaited" if inspect.isfunction(blocking_member) else "property, now awaited"
    if not inspect.isfunction(aio_member):
        return "property"
    returned = inspect.signature(aio_member, annotation_format=Format.STRING).return_annotation
    if returned == "Statement":
        return "query"
    return "awaitable" if str(returned).startswith("Awaitable") else "method"


def aio_table() -> Iterator[str]:
    import streamlog
    from streamlog import aio

    classes = [name for name in aio.__all__ if isinstance(getattr(aio, name), type)]
    functions = [name for name in aio.__all__ if name not in classes]
    found: dict[str, list[str]] = {form: [] for form in FORMS}
    found["context manager"] = [f"`{name}(...)`" for name in functions]
    for name in classes:
        blocking = getattr(streamlog, name)
        aio_class = getattr(aio, name)
        found["context manager"] += [f"`{name}`"] * hasattr(aio_class, "__aenter__")
        found["iterable"] += [f"`{name}`"] * hasattr(aio_class, "__aiter__")
        forms: dict[str, list[str]] = {}
        for member in sorted({*dir(blocking), *dir(aio_class)}):
            if not member.startswith("_"):
                forms.setdefault(aio_form(blocking, aio_class, member), []).append(f"`{member}`")
        for form, members in forms.items():
            found[form].append(f"{name}: {', '.join(members)}")
    yield "| Blocking API | `streamlog.aio` | Applies to |"
    yield "|---|---|---|"
    for form, (blocking_usage, aio_usage) in FORMS.items():
        separator = ", " if form in ("context manager", "iterable") else "; "
        yield f"| {blocking_usage} | {aio_usage} | {separator.join(found[form])} |"


# -- real clients ------------------------------------------------------------------------------------------


def clients_table() -> Iterator[str]:
    """List the clients, and the reason for each pair of a client and a feature that has no test."""
    matrix = runpy.run_path(str(DOCS.parent / "tests" / "integration" / "clients" / "matrix.py"))
    clients = matrix["CLIENTS"]
    features = matrix["FEATURES"]
    unsupported = matrix["CANNOT"]
    titles = ", ".join(client.title for client in clients.values())
    yield f"The clients are {titles}. These features are not tested with all of them:"
    yield ""
    for name, feature in features.items():
        exceptions = [
            f" (not {client.title}: {unsupported[key, name]})"
            for key, client in clients.items()
            if (key, name) in unsupported
        ]
        if exceptions:
            yield f"* {feature.title}{''.join(exceptions)}"
    yield ""


# -- updating the pages ------------------------------------------------------------------------------------


def warnings_table() -> Iterator[str]:
    yield "| Warning | What happens | What to do |"
    yield "|---|---|---|"
    for pitfall in PITFALLS.values():
        name = f'<a id="{pitfall.name}"></a>`{pitfall.name}`'
        yield f"| {name} | {cell(pitfall.explanation)} | {cell(pitfall.remedy)} |"


PARTS: dict[str, dict[str, Callable[[], Iterator[str]]]] = {
    "options.md": {role: (lambda role=role: options_table(role)) for role in STREAMLOG_ONLY},  # type: ignore[misc]
    "errors.md": {
        "raised": errors_table,
        "handled": lambda: error_names(lambda error: is_raised(error) and not reaches_users(error)),
        "reserved": lambda: error_names(lambda error: not is_raised(error)),
    },
    "pitfalls.md": {"warnings": warnings_table},
    "command-line.md": {"commands": commands},
    "api/aio.md": {"aio": aio_table},
    "internals/listener.md": {"clients": clients_table},
    "internals/replication.md": {
        "brokers": brokers_diagram,
        "partitions": partitions_diagram,
        "events": partition_events_table,
    },
    "internals/transactions.md": {"diagram": transactions_diagram},
    "internals/groups.md": {"diagram": states_diagram},
}


def rendered(name: str) -> str:
    """Return the text of a page with its generated parts regenerated."""
    text = (DOCS / name).read_text()
    for part, lines in PARTS[name].items():
        begin = f"<!-- generated: {part} -->"
        end = f"<!-- end: {part} -->"
        pattern = re.compile(f"{re.escape(begin)}.*?{re.escape(end)}", re.DOTALL)
        body = "\n".join([begin, *lines(), end])
        text, count = pattern.subn(lambda _, body=body: body, text)  # type: ignore[misc]
        if count != 1:
            raise SystemExit(f"docs/{name} has {count} generated sections named {part!r}; expected 1")
    return text


def main(arguments: list[str]) -> int:
    stale = [name for name in PARTS if rendered(name) != (DOCS / name).read_text()]
    if "--check" not in arguments:
        for name in stale:
            (DOCS / name).write_text(rendered(name))
    verb = "is out of date; run: python docs/reference.py" if "--check" in arguments else "updated"
    for name in stale:
        sys.stdout.write(f"docs/{name} {verb}\n")
    return 1 if stale and "--check" in arguments else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
