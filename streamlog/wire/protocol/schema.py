"""The schema of the Kafka protocol: the table of APIs, and the parser for the tables in `messages_*.py`.

Each line of a table defines one field:

    throttle_time_ms int32 3+     present from version 3; without a range, in the same versions as its parent
    name string?12+               nullable from version 12; `string?` is nullable in all of its versions
    topics []                     an array of structs, whose fields follow with more indentation
    partition_indexes []int32     an array of numbers
    cursor {}? =null              a single nullable struct; the value after = is the default
    current_leader {} 10+ #0      a tagged field with tag 0, sent only if it differs from the default

1. Tables are parsed lazily, one message at a time, and each message only once.
2. Unless specified, the default is the type's zero value ("", 0, false, [], 16 zero bytes), or null for
   `records`.
3. A field's versions are a subset of its parent's, and tagged fields exist only in flexible versions.

Sources: Kafka's protocol guide and the KIPs that changed the protocol, up to 4.x.
Not implemented: deleting a share group's offsets, delegation tokens, and most APIs that only brokers and
controllers use.
"""

from collections.abc import Iterator, Mapping
from importlib import import_module
from typing import Any

import msgspec

NEVER = 32767  # higher than any version
ZERO_UUID = bytes(16)

# Columns: key, name, versions, flexible versions, and the `messages_*` module with the fields.
API_TABLE = """
 0 Produce                      3-13  9+     records
 1 Fetch                        4-18  12+    records
 2 ListOffsets                  0-11  6+     records
 3 Metadata                     0-13  9+     topics
 8 OffsetCommit                 2-10  8+     groups
 9 OffsetFetch                  1-10  6+     groups
10 FindCoordinator              0-6   3+     groups
11 JoinGroup                    0-9   6+     groups
12 Heartbeat                    0-4   4+     groups
13 LeaveGroup                   0-5   4+     groups
14 SyncGroup                    0-5   4+     groups
15 DescribeGroups               0-6   5+     groups
16 ListGroups                   0-5   3+     groups
17 SaslHandshake                0-1   never  cluster
18 ApiVersions                  0-4   3+     cluster
19 CreateTopics                 2-7   5+     topics
20 DeleteTopics                 1-6   4+     topics
21 DeleteRecords                0-2   2+     records
22 InitProducerId               0-6   2+     transactions
23 OffsetForLeaderEpoch         2-4   4+     records
24 AddPartitionsToTxn           0-5   3+     transactions
25 AddOffsetsToTxn              0-4   3+     transactions
26 EndTxn                       0-5   3+     transactions
28 TxnOffsetCommit              0-5   3+     transactions
29 DescribeAcls                 1-3   2+     cluster
30 CreateAcls                   1-3   2+     cluster
31 DeleteAcls                   1-3   2+     cluster
32 DescribeConfigs              1-4   4+     cluster
33 AlterConfigs                 0-2   2+     cluster
34 AlterReplicaLogDirs          1-2   2+     cluster
35 DescribeLogDirs              1-5   2+     cluster
36 SaslAuthenticate             0-2   2+     cluster
37 CreatePartitions             0-3   2+     topics
42 DeleteGroups                 0-2   2+     groups
43 ElectLeaders                 0-2   2+     topics
44 IncrementalAlterConfigs      0-1   1+     cluster
45 AlterPartitionReassignments  0-1   0+     topics
46 ListPartitionReassignments   0     0+     topics
47 OffsetDelete                 0     never  groups
48 DescribeClientQuotas         0-1   1+     cluster
49 AlterClientQuotas            0-1   1+     cluster
50 DescribeUserScramCredentials 0     0+     cluster
51 AlterUserScramCredentials    0     0+     cluster
55 DescribeQuorum               0-2   0+     cluster
60 DescribeCluster              0-2   0+     cluster
61 DescribeProducers            0     0+     transactions
64 UnregisterBroker             0     0+     cluster
65 DescribeTransactions         0     0+     transactions
66 ListTransactions             0-2   0+     transactions
68 ConsumerGroupHeartbeat       0-1   0+     groups
69 ConsumerGroupDescribe        0-1   0+     groups
71 GetTelemetrySubscriptions    0     0+     cluster
72 PushTelemetry                0     0+     cluster
74 ListConfigResources          0-1   0+     cluster
75 DescribeTopicPartitions      0     0+     topics
76 ShareGroupHeartbeat          1     0+     share
77 ShareGroupDescribe           1     0+     share
78 ShareFetch                   1-2   0+     share
79 ShareAcknowledge             1-2   0+     share
84 ReadShareGroupState          0     0+     share
90 DescribeShareGroupOffsets    0-1   0+     share
91 AlterShareGroupOffsets       0     0+     share
"""

# The names of the remaining APIs, for error messages about unsupported requests.
OTHER_APIS = """
 4 LeaderAndIsr
 5 StopReplica
 6 UpdateMetadata
 7 ControlledShutdown
27 WriteTxnMarkers
38 CreateDelegationToken
39 RenewDelegationToken
40 ExpireDelegationToken
41 DescribeDelegationToken
52 Vote
53 BeginQuorumEpoch
54 EndQuorumEpoch
56 AlterPartition
57 UpdateFeatures
58 Envelope
59 FetchSnapshot
62 BrokerRegistration
63 BrokerHeartbeat
67 AllocateProducerIds
70 ControllerRegistration
73 AssignReplicasToDirs
80 AddRaftVoter
81 RemoveRaftVoter
82 UpdateRaftVoter
83 InitializeShareGroupState
85 WriteShareGroupState
86 DeleteShareGroupState
87 ReadShareGroupStateSummary
88 StreamsGroupHeartbeat
89 StreamsGroupDescribe
92 DeleteShareGroupOffsets
"""


class Api(msgspec.Struct, frozen=True):
    """A Kafka API. Versions from `flexible_since` on use compact lengths and tagged fields."""

    key: int
    name: str
    versions_min: int
    versions_max: int
    flexible_since: int  # NEVER if no version is flexible
    table: str


class Field(msgspec.Struct, frozen=True):
    """A field of a message or of a nested struct. Version ranges are inclusive (first, last) pairs."""

    name: str
    type: str  # "int32", "string", ...; "struct" has `fields`
    is_array: bool
    versions: tuple[int, int]
    nullable: tuple[int, int] | None
    tag: int | None
    default: Any
    fields: tuple[Field, ...]

    def is_in(self, version: int) -> bool:
        """Return whether the field exists in a version of the message."""
        return self.versions[0] <= version <= self.versions[1]

    def may_be_null(self, version: int) -> bool:
        """Return whether the field is nullable in a version of the message."""
        return self.nullable is not None and self.nullable[0] <= version <= self.nullable[1]


ZEROS: Mapping[str, Any] = dict.fromkeys(("int8", "int16", "uint16", "int32", "int64"), 0) | {
    "float64": 0.0,
    "bool": False,
    "string": "",
    "bytes": b"",
    "uuid": ZERO_UUID,
    "records": None,
}


def read_apis() -> dict[int, Api]:
    """Parse `API_TABLE` into a dict by API key."""
    apis = {}
    for line in API_TABLE.strip().splitlines():
        key, name, versions, flexible, table = line.split()
        first, last = _read_versions(versions, (0, NEVER))
        since = NEVER if flexible == "never" else int(flexible.rstrip("+"))
        apis[int(key)] = Api(int(key), name, first, last, since, table)
    return apis


def api_name(key: int) -> str:
    """Return Kafka's name for an API key, even if the API is not supported."""
    names = dict(line.split()[:2] for line in (API_TABLE + OTHER_APIS).splitlines() if line)
    return names.get(str(key), f"API {key}")


def read_message(api: Api, direction: str) -> tuple[Field, ...]:
    """Parse the fields of an API's "request" or "response"."""
    table: str = import_module(f"{__package__}.messages_{api.table}").TABLE
    _, found, rest = table.partition(f"\n{api.name} {direction}\n")
    assert found, f"messages_{api.table} has no {api.name} {direction}"
    lines = rest.partition("\n\n")[0].splitlines()
    return _read_fields(lines, (api.versions_min, api.versions_max))


def _read_fields(lines: list[str], parent: tuple[int, int]) -> tuple[Field, ...]:
    return tuple(_read_field(line, inner, parent) for line, inner in _blocks(lines))


def _blocks(lines: list[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield each outermost line together with the indented lines below it."""
    start = 0
    for end in range(1, len(lines) + 1):
        if end == len(lines) or _indent(lines[end]) <= _indent(lines[0]):
            yield lines[start], lines[start + 1 : end]
            start = end


def _indent(line: str) -> int:
    return len(line) - len(line.lstrip())


def _read_field(line: str, inner: list[str], parent: tuple[int, int]) -> Field:
    name, kind, *notes = line.split()
    versions, tag, default = parent, None, None
    for note in notes:
        if note[0] == "#":
            tag = int(note[1:])
        elif note[0] == "=":
            default = note[1:]
        else:
            versions = _read_versions(note, parent)
    kind, may_be_null, null_since = kind.partition("?")
    is_array = kind.startswith("[]")
    kind = {"": "struct", "{}": "struct"}.get(kind.removeprefix("[]"), kind.removeprefix("[]"))
    fields = _read_fields(inner, versions) if inner else ()
    return Field(
        name=name,
        type=kind,
        is_array=is_array,
        versions=versions,
        nullable=_read_versions(null_since, versions) if may_be_null else None,
        tag=tag,
        default=_read_default(default, kind, is_array, fields),
        fields=fields,
    )


def _read_versions(text: str, parent: tuple[int, int]) -> tuple[int, int]:
    """Parse a version range such as "3+", "3-7" or "3". An empty string means the parent's range."""
    if not text:
        return parent
    first, _, last = text.partition("-")
    if first.endswith("+"):
        return int(first[:-1]), parent[1]
    return int(first), int(last or first)


def _read_default(text: str | None, kind: str, is_array: bool, fields: tuple[Field, ...]) -> Any:
    if text == "null":
        return None
    if is_array:
        return []
    if kind == "struct":
        return {field.name: field.default for field in fields}
    if text is None:
        return ZEROS[kind]
    return text == "true" if kind == "bool" else int(text)
