"""Apply ACLs to requests, and report the denied parts in the responses.

    request --`restrict`--> permitted part --handler--> response --`amend`--> response with the denials

Handlers are unaware of ACLs and simply receive a smaller request. `RULES` has an entry for each supported
API, and an API without a rule is rejected. The handlers of share sessions and share group offsets authorize
their own topics, because those requests need not name them.

Denials use Kafka's error codes: 29 for a topic, 30 for a group, 31 for the cluster and 53 for a transactional
ID. A resource that the user may not describe is omitted from listings. If a request names it, the error is
the same whether or not it exists.

Sources: Kafka KafkaApis, AuthHelper; KIP-679 (idempotent writes).
Not implemented: requiring DESCRIBE_CONFIGS to see a new topic's options in the CreateTopics response.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from streamlog.cluster.remote_clients.access_control import CLUSTER_NAME, Operation, ResourceType
from streamlog.config.share_config import ShareGroupConfig
from streamlog.errors import (
    ClusterAuthorizationError,
    ConfigError,
    GroupAuthorizationError,
    TopicAuthorizationError,
    TransactionalIdAuthorizationError,
    UnknownTopicIdError,
)
from streamlog.wire.handlers.administration import alter_log_dirs_response
lazy from streamlog.wire.handlers.exchange import Exchange
lazy from streamlog.wire.protocol.codec import Message

TOPIC = ResourceType.TOPIC
GROUP = ResourceType.GROUP
CLUSTER = ResourceType.CLUSTER
TRANSACTION: Final = ResourceType.TRANSACTIONAL_ID
READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE = (
    *(Operation.READ, Operation.WRITE, Operation.CREATE),
    *(Operation.DELETE, Operation.ALTER, Operation.DESCRIBE),
)
CODES: Final = {
    TOPIC: TopicAuthorizationError.code,
    GROUP: GroupAuthorizationError.code,
    CLUSTER: ClusterAuthorizationError.code,
    TRANSACTION: TransactionalIdAuthorizationError.code,
}
CONFIG_RESOURCES: Final = {2: TOPIC, 32: GROUP}
OPERATION_NOT_ATTEMPTED: Final = 55
NO_ID: Final = bytes(16)
NO_ADMINISTRATOR: Final = (
    "no user may change ACLs or credentials, because the listener has no super_users (--super-user) and the cluster "
    "resource has no ACL; name a super user"
)


class Access:
    """The permissions of the user who sent a request."""

    __slots__ = ("exchange", "message", "version", "_authorizer", "_principal", "_host")

    def __init__(self, exchange: Exchange) -> None:
        authorizer = exchange.listener.security.authorizer
        assert authorizer is not None
        self.exchange = exchange
        self.message = exchange.message
        self.version = exchange.version
        self._authorizer = authorizer
        self._principal = exchange.connection.principal
        self._host = exchange.connection.host

    def may(self, operation: Operation, kind: ResourceType, name: str = CLUSTER_NAME) -> bool:
        return self._authorizer.allows(self._principal, self._host, operation, kind, name)

    def administration_denial(self) -> Message | None:
        """Return the error fields of a response, unless the user may change ACLs and credentials."""
        administrators = self.exchange.listener.security.administrators
        assert administrators is not None
        if administrators.allows(self._principal, self._host, ALTER, CLUSTER, CLUSTER_NAME):
            return None
        return {
            "error_code": CODES[CLUSTER],
            "error_message": NO_ADMINISTRATOR if self.may(ALTER, CLUSTER) else None,
        }

    def may_write_any_topic(self) -> bool:
        return self._authorizer.allows_any(self._principal, self._host, WRITE, TOPIC)

    def topic_name(self, item: Message, field: str = "name") -> str | None:
        """Return the name of a topic that a request gives by name or ID, or None for an unknown ID."""
        if item.get("topic_id", NO_ID) == NO_ID:
            return item[field] or ""
        try:
            return self.exchange.listener.topic_ids.find(item["topic_id"]).name
        except UnknownTopicIdError:
            return None


type Rule = Callable[[Access], "Message | None"]
"""A rule removes the denied parts of a request. It returns the response if nothing is left, else None."""


def restrict(exchange: Exchange) -> bool:
    """Apply the ACLs to a request and return whether its handler should run.

    If not, the response has been sent or the connection is being closed.
    """
    rule = RULES.get(exchange.api_key)
    if rule is None:
        exchange.drop(f"no authorization rule is defined for API {exchange.api_key}")
        return False
    response = rule(Access(exchange))
    if exchange.api_key == 0 and exchange.message["acks"] == 0 and (response or exchange.amend):
        exchange.drop("the write is not authorized")  # as Kafka does, since acks=0 has no response
        return False
    if response is not None:
        exchange.answer(response)
    return response is None


# -- requests that list their resources ----------------------------------------------------------------------


class ListRule(msgspec.Struct, frozen=True):
    """A rule for a request that lists resources, each of which is authorized separately.

    `request_path` and `response_path` locate the resource names. For example, "topics.name" means the `name`
    field of each item in the `topics` list.
    """

    operation: Operation
    kind: ResourceType
    request_path: str
    response_path: str
    request_parts: str = ""
    """The path to each resource's partition numbers, as "list.field", or as "list" for a list of numbers."""
    response_parts: str = ""
    denied_fields: dict[str, Any] = {}
    """Extra response fields for a denied partition, or for a denied resource without partitions."""
    code: str = "error_code"

    def __call__(self, access: Access) -> Message | None:
        """Remove the denied resources from the request. Return the response if none is left."""
        items, field = self._items(access.message)
        allowed: list[Any] = []
        denied: list[Any] = []
        for item in items:
            name = access.topic_name(item, field) if field else item
            is_allowed = name is None or access.may(self.operation, self.kind, name)
            (allowed if is_allowed else denied).append(item)
        if not denied:
            return None
        access.message[self.request_path.partition(".")[0]] = allowed
        denials = self.denials(denied, CODES[self.kind])
        response_field = self.response_path.partition(".")[0]
        if not allowed:
            return {response_field: denials}

        def amend(response: Message) -> None:
            response[response_field] = [*response.get(response_field, ()), *denials]

        access.exchange.amend = amend
        return None

    def deny_all(self, access: Access, kind: ResourceType) -> Message:
        """Return a response that denies every resource, because a permission they all need is missing."""
        return {
            self.response_path.partition(".")[0]: self.denials(self._items(access.message)[0], CODES[kind])
        }

    def denials(self, items: Iterable[Any], code: int) -> list[Message]:
        """Return the response entries for denied resources."""
        field = self.request_path.partition(".")[2]
        response_field = self.response_path.partition(".")[2]
        request_parts, _, request_index = self.request_parts.partition(".")
        response_parts, _, response_index = self.response_parts.partition(".")
        denials = []
        for item in items:
            response: Message = {response_field: item[field] if field else item}
            if field and "topic_id" in item:
                response["topic_id"] = item["topic_id"]
            if response_parts:
                response[response_parts] = [
                    {
                        response_index: part[request_index] if request_index else part,
                        self.code: code,
                        **self.denied_fields,
                    }
                    for part in item[request_parts]
                ]
            else:
                response |= {self.code: code, **self.denied_fields}
            denials.append(response)
        return denials

    def _items(self, request: Message) -> tuple[list[Any], str]:
        path, _, field = self.request_path.partition(".")
        return request[path], field


_BOTH: Final = "partitions.partition_index"
_STATES: Final = "transaction_states.transactional_id"
PRODUCE: Final = ListRule(
    *(WRITE, TOPIC, "topic_data.name", "responses.name"),
    *("partition_data.index", "partition_responses.index", {"base_offset": -1}),
)
COMMIT: Final = ListRule(READ, TOPIC, "topics.name", "topics.name", _BOTH, _BOTH)
ADD_PARTITIONS: Final = ListRule(
    *(WRITE, TOPIC, "v3_and_below_topics.name", "results_by_topic_v3_and_below.name"),
    *("partitions", "results_by_partition.partition_index", {}, "partition_error_code"),
)
DELETE_NAMES: Final = ListRule(DELETE, TOPIC, "topic_names", "responses.name")
DELETE_TOPICS: Final = ListRule(DELETE, TOPIC, "topics.name", "responses.name")
CREATE_TOPICS: Final = ListRule(CREATE, TOPIC, "topics.name", "topics.name")
DESCRIBE_TOPICS: Final = ListRule(DESCRIBE, TOPIC, "topics.name", "topics.name")


# -- other rules ---------------------------------------------------------------------------------------------


def single_resource(
    operation: Operation, kind: ResourceType, field: str = "", extra_fields: Message | None = None
) -> Rule:
    """Return a rule for a request about one resource: the one named in `field`, or else the cluster."""

    def rule(access: Access) -> Message | None:
        if access.may(operation, kind, (access.message[field] or "") if field else CLUSTER_NAME):
            return None
        return {"error_code": CODES[kind], **(extra_fields or {})}

    return rule


def allow_all(_: Access) -> None:
    """Allow a request that no ACL applies to."""


def in_sequence(*rules: Rule) -> Rule:
    """Return a rule that applies several rules in order, until one returns a response."""

    def rule(access: Access) -> Message | None:
        for rule in rules:
            response = rule(access)
            if response is not None:
                return response
        return None

    return rule


def all_or(listed: ListRule, operation: Operation, kind: ResourceType, field: str) -> Rule:
    """Return a rule that authorizes the resource named in `field`, unless that field is null.

    If it is denied, every resource that the rule `listed` covers gets the error.
    """

    def rule(access: Access) -> Message | None:
        name = access.message[field]
        if name is None or access.may(operation, kind, name):
            return None
        return listed.deny_all(access, kind)

    return rule


def filter_listing(path: str, kind: ResourceType) -> Rule:
    """Return a rule that filters a listing to the resources that the user may describe.

    A user who may describe the cluster sees all groups.
    """

    def rule(access: Access) -> None:
        if kind == GROUP and access.may(DESCRIBE, CLUSTER):
            return
        response_field, _, field = path.partition(".")

        def amend(response: Message) -> None:
            response[response_field] = [
                item for item in response.get(response_field, ()) if access.may(DESCRIBE, kind, item[field])
            ]

        access.exchange.amend = amend

    return rule


def metadata(access: Access) -> Message | None:
    """Authorize Metadata. Topics need DESCRIBE, and creating one automatically also needs CREATE."""
    request = access.message
    if request["topics"] is None or (not request["topics"] and access.version == 0):
        return filter_listing("topics.name", TOPIC)(access)
    options = access.exchange.listener.options
    auto_creates = options.auto_create_topics and (access.version < 4 or request["allow_auto_topic_creation"])
    allowed: list[Message] = []
    denied: list[Message] = []
    for topic in request["topics"]:
        name = access.topic_name(topic) if access.version >= 12 else topic["name"]
        is_allowed = name is None or (
            access.may(DESCRIBE, TOPIC, name)
            and (
                not auto_creates
                or name in access.exchange.cluster.topics
                or access.may(CREATE, CLUSTER)
                or access.may(CREATE, TOPIC, name)
            )
        )
        (allowed if is_allowed else denied).append(topic)
    if denied:
        request["topics"] = allowed  # the handler runs even with no topics, to list the brokers
        denials = DESCRIBE_TOPICS.denials(denied, CODES[TOPIC])

        def amend(response: Message) -> None:
            # In v0, an empty list requests all topics.
            response["topics"] = [*(response["topics"] if allowed else ()), *denials]

        access.exchange.amend = amend
    return None


def topic_partitions(access: Access) -> Message | None:
    """Authorize DescribeTopicPartitions.

    An empty request is expanded to the permitted topics here, so that the cursor never names a hidden one.
    """
    if access.message["topics"]:
        return DESCRIBE_TOPICS(access)
    names = [name for name in access.exchange.cluster.topics.copy() if access.may(DESCRIBE, TOPIC, name)]
    access.message["topics"] = [{"name": name} for name in names]
    return None if names else {"topics": []}


def offset_fetch(access: Access) -> Message | None:
    """Authorize OffsetFetch, which needs DESCRIBE on each group and on each of its topics."""
    request = access.message
    is_new = access.version >= 8
    groups = request["groups"] if is_new else [request]
    denied: list[Message] = []
    hidden: dict[str, list[Message]] = {}
    for group in groups:
        topics = group["topics"]
        if not access.may(DESCRIBE, GROUP, group["group_id"]):
            denied.append(
                {"group_id": group["group_id"], "topics": _no_offsets(topics or (), GROUP), "error_code": 30}
            )
        elif topics is not None:
            named = [(access.topic_name(topic), topic) for topic in topics]
            may_see = {name: name is None or access.may(DESCRIBE, TOPIC, name) for name, _ in named}
            hidden[group["group_id"]] = _no_offsets(
                [item for name, item in named if not may_see[name]], TOPIC
            )
            group["topics"] = [item for name, item in named if may_see[name]]
        else:
            hidden[group["group_id"]] = []
    if denied and not is_new:
        return {field: denied[0][field] for field in ("topics", "error_code")}

    def amend(response: Message) -> None:
        for group, found in zip(groups, response["groups"] if is_new else [response], strict=True):
            seen = [topic for topic in found["topics"] if access.may(DESCRIBE, TOPIC, topic["name"])]
            found["topics"] = seen + hidden[group["group_id"]]
        if is_new:
            response["groups"] = [*response["groups"], *denied]

    if is_new:
        groups = request["groups"] = [group for group in groups if group["group_id"] in hidden]
    access.exchange.amend = amend
    return None


def _no_offsets(topics: Iterable[Message], kind: ResourceType) -> list[Message]:
    return [
        {
            "name": topic["name"],
            **({"topic_id": topic["topic_id"]} if "topic_id" in topic else {}),
            "partitions": [
                {"partition_index": index, "committed_offset": -1, "metadata": "", "error_code": CODES[kind]}
                for index in topic["partition_indexes"]
            ],
        }
        for topic in topics
    ]


def subscribed_topics(access: Access) -> Message | None:
    """Authorize the topics that a heartbeat names. Its handler filters those of a pattern."""
    names = access.message["subscribed_topic_names"] or ()
    return None if all(access.may(DESCRIBE, TOPIC, name) for name in names) else {"error_code": CODES[TOPIC]}


def describe_groups(access: Access) -> Message | None:
    """Authorize ConsumerGroupDescribe and ShareGroupDescribe: DESCRIBE on each group and its assigned topics."""
    denied = ListRule(DESCRIBE, GROUP, "group_ids", "groups.group_id")(access)
    add_denied = access.exchange.amend or (lambda _: None)

    def is_visible(group: Message) -> bool:
        return all(
            access.may(DESCRIBE, TOPIC, topic["topic_name"])
            for member in group.get("members", ())
            for field in ("assignment", "target_assignment")
            if field in member
            for topic in member[field]["topic_partitions"]
        )

    def amend(response: Message) -> None:
        response["groups"] = [
            group if is_visible(group) else {"group_id": group["group_id"], "error_code": CODES[TOPIC]}
            for group in response["groups"]
        ]
        add_denied(response)

    access.exchange.amend = amend
    return denied


def find_coordinator(access: Access) -> Message | None:
    """Authorize FindCoordinator, which needs DESCRIBE on the group or transactional ID."""
    kind = TRANSACTION if access.message["key_type"] == 1 else GROUP
    no_coordinator = {"node_id": -1, "port": -1, "error_message": None}
    if access.version < 4:
        return single_resource(DESCRIBE, kind, "key", no_coordinator)(access)
    rule = ListRule(DESCRIBE, kind, "coordinator_keys", "coordinators.key", denied_fields=no_coordinator)
    return rule(access)


def create_topics(access: Access) -> Message | None:
    """Authorize CreateTopics, which needs CREATE on the cluster or on the topic."""
    return None if access.may(CREATE, CLUSTER) else CREATE_TOPICS(access)


def delete_topics(access: Access) -> Message | None:
    """Authorize DeleteTopics. The field that lists the topics depends on the version."""
    return (DELETE_TOPICS if access.version >= 6 else DELETE_NAMES)(access)


def init_producer_id(access: Access) -> Message | None:
    """Authorize InitProducerId.

    A transactional ID needs WRITE. Without one, IDEMPOTENT_WRITE or WRITE on any topic is enough.
    """
    name = access.message["transactional_id"]
    if name is not None:
        kind = TRANSACTION
        is_allowed = access.may(WRITE, TRANSACTION, name)
    else:
        kind = CLUSTER
        is_allowed = access.may(Operation.IDEMPOTENT_WRITE, CLUSTER) or access.may_write_any_topic()
    return None if is_allowed else {"error_code": CODES[kind], "producer_id": -1, "producer_epoch": -1}


def add_partitions(access: Access) -> Message | None:
    """Authorize AddPartitionsToTxn. If one topic is denied, the others are not attempted."""
    topics = access.message["v3_and_below_topics"]
    denied = [topic for topic in topics if not access.may(WRITE, TOPIC, topic["name"])]
    if not denied:
        return None
    others = [topic for topic in topics if access.may(WRITE, TOPIC, topic["name"])]
    denials = ADD_PARTITIONS.denials(denied, CODES[TOPIC])
    return {
        "results_by_topic_v3_and_below": denials + ADD_PARTITIONS.denials(others, OPERATION_NOT_ATTEMPTED)
    }


def describe_transactions(access: Access) -> Message | None:
    """Authorize DescribeTransactions, and hide the topics that the user may not describe."""
    denied = ListRule(DESCRIBE, TRANSACTION, "transactional_ids", _STATES)(access)
    add_denied = access.exchange.amend or (lambda _: None)

    def amend(response: Message) -> None:
        for state in response["transaction_states"]:
            topics = state.get("topics", ())
            state["topics"] = [topic for topic in topics if access.may(DESCRIBE, TOPIC, topic["topic"])]
        add_denied(response)

    access.exchange.amend = amend
    return denied


def _may_set(access: Access, entry: Message) -> bool:
    """Require WRITE on a group's dead letter topic, since the listener writes to it without checking ACLs."""
    try:
        stored = ShareGroupConfig.stored_changes({entry["name"]: entry["value"]})
    except ConfigError:
        return True  # the handler rejects it
    topic = stored.get(ShareGroupConfig.DOTTED["dead_letters"])
    return not topic or access.may(WRITE, TOPIC, topic)


def configs(operation: Operation, response_field: str) -> Rule:
    """Return a rule for config requests. Topics and groups have their own ACLs, and brokers the cluster's."""

    def rule(access: Access) -> Message | None:
        allowed = []
        denied = []
        for resource in access.message["resources"]:
            kind = CONFIG_RESOURCES.get(resource["resource_type"], CLUSTER)
            is_allowed = access.may(
                operation, kind, CLUSTER_NAME if kind == CLUSTER else resource["resource_name"]
            )
            if is_allowed and kind == GROUP:
                kind = TOPIC
                is_allowed = all(_may_set(access, entry) for entry in resource.get("configs", ()))
            if is_allowed:
                allowed.append(resource)
            else:
                same = {field: resource[field] for field in ("resource_type", "resource_name")}
                denied.append({**same, "error_code": CODES[kind], "error_message": None})
        access.message["resources"] = allowed

        def amend(response: Message) -> None:
            response[response_field] = [*response[response_field], *denied]

        if denied:
            access.exchange.amend = amend
        return None

    return rule


def acls(request_field: str, response_field: str) -> Rule:
    """Return a rule that denies every entry of an ACL request, unless the user is an administrator."""

    def rule(access: Access) -> Message | None:
        # Without a super user, no client could create the first ACL.
        is_first = not access.exchange.cluster.metadata.image.acls and any(
            creation["resource_type"] == CLUSTER for creation in access.message.get("creations", ())
        )
        denial = access.administration_denial()
        if denial is None or (is_first and access.may(ALTER, CLUSTER)):
            return None
        return {response_field: [denial for _ in access.message[request_field]]}

    return rule


def move_to_directories(access: Access) -> Message | None:
    """Authorize AlterReplicaLogDirs. A denial is reported for each partition."""
    if access.may(ALTER, CLUSTER):
        return None
    return alter_log_dirs_response(access.message, lambda *_: CODES[CLUSTER])


def alter_quotas(access: Access) -> Message | None:
    """Authorize AlterClientQuotas. A denial is reported for each entry."""
    if access.may(Operation.ALTER_CONFIGS, CLUSTER):
        return None
    denied = {"error_code": CODES[CLUSTER], "error_message": None}
    return {"entries": [{**denied, "entity": entry["entity"]} for entry in access.message["entries"]]}


def alter_credentials(access: Access) -> Message | None:
    """Authorize AlterUserScramCredentials. A denial is reported for each user."""
    if (denied := access.administration_denial()) is None:
        return None
    requested = (*access.message["deletions"], *access.message["upsertions"])
    return {
        "results": [{**denied, "user": user} for user in dict.fromkeys(topic["name"] for topic in requested)]
    }


RULES: Final[dict[int, Rule]] = {
    0: in_sequence(all_or(PRODUCE, WRITE, TRANSACTION, "transactional_id"), PRODUCE),
    1: ListRule(
        *(READ, TOPIC, "topics.topic", "responses.topic"),
        # librdkafka cannot parse a response with null records, and would repeat the fetch without an error.
        *("partitions.partition", _BOTH, {"high_watermark": -1, "records": []}),
    ),
    2: ListRule(DESCRIBE, TOPIC, "topics.name", "topics.name", _BOTH, _BOTH),
    3: metadata,
    8: in_sequence(all_or(COMMIT, READ, GROUP, "group_id"), COMMIT),
    9: offset_fetch,
    10: find_coordinator,
    **dict.fromkeys((11, 12, 13, 14, 78, 79), single_resource(READ, GROUP, "group_id")),
    15: ListRule(DESCRIBE, GROUP, "groups", "groups.group_id"),
    16: filter_listing("groups.group_id", GROUP),
    **dict.fromkeys((17, 18, 36, 60, 71, 72), allow_all),
    19: create_topics,
    20: delete_topics,
    21: ListRule(DELETE, TOPIC, "topics.name", "topics.name", _BOTH, _BOTH, {"low_watermark": -1}),
    22: init_producer_id,
    23: ListRule(
        DESCRIBE, TOPIC, "topics.topic", "topics.topic", "partitions.partition", "partitions.partition"
    ),
    24: in_sequence(
        all_or(ADD_PARTITIONS, WRITE, TRANSACTION, "v3_and_below_transactional_id"), add_partitions
    ),
    25: in_sequence(
        single_resource(WRITE, TRANSACTION, "transactional_id"), single_resource(READ, GROUP, "group_id")
    ),
    26: single_resource(WRITE, TRANSACTION, "transactional_id"),
    28: in_sequence(
        all_or(COMMIT, WRITE, TRANSACTION, "transactional_id"),
        all_or(COMMIT, READ, GROUP, "group_id"),
        COMMIT,
    ),
    29: single_resource(DESCRIBE, CLUSTER),
    30: acls("creations", "results"),
    31: acls("filters", "filter_results"),
    32: configs(Operation.DESCRIBE_CONFIGS, "results"),
    **dict.fromkeys((33, 44), configs(Operation.ALTER_CONFIGS, "responses")),
    34: move_to_directories,
    35: single_resource(DESCRIBE, CLUSTER),  # before v3 there is no error field, so the response is empty
    37: ListRule(ALTER, TOPIC, "topics.name", "results.name"),
    42: ListRule(DELETE, GROUP, "groups_names", "results.group_id"),
    **dict.fromkeys((43, 45), single_resource(ALTER, CLUSTER)),
    46: single_resource(DESCRIBE, CLUSTER),
    47: in_sequence(single_resource(DELETE, GROUP, "group_id"), COMMIT),
    48: single_resource(Operation.DESCRIBE_CONFIGS, CLUSTER, extra_fields={"entries": None}),
    49: alter_quotas,
    50: single_resource(DESCRIBE, CLUSTER),
    51: alter_credentials,
    55: single_resource(DESCRIBE, CLUSTER),
    61: ListRule(READ, TOPIC, "topics.name", "topics.name", "partition_indexes", _BOTH),
    64: single_resource(ALTER, CLUSTER, extra_fields={"error_message": None}),
    65: describe_transactions,
    66: filter_listing(_STATES, TRANSACTION),
    **dict.fromkeys((68, 76), in_sequence(single_resource(READ, GROUP, "group_id"), subscribed_topics)),
    **dict.fromkeys((69, 77), describe_groups),
    74: single_resource(Operation.DESCRIBE_CONFIGS, CLUSTER),
    75: topic_partitions,
    90: ListRule(DESCRIBE, GROUP, "groups.group_id", "groups.group_id"),
    91: single_resource(READ, GROUP, "group_id"),
}
