"""Suggest the streamlog equivalent when a program uses a method or argument name from another Kafka client.

    producer.produce(...)  raises UnknownNameError, which suggests `send(topic, value, key)`

Each such name is a class attribute that raises when accessed. `__getattr__` is avoided because it makes every
attribute access four times slower, including those on the hot path.

For arguments, methods accept `**others: NoReturn`. Type checkers then reject any extra keyword, and at run
time the method passes it to `unknown_argument`. `send` is an exception, because collecting keywords would
slow it down by 5%. It declares only confluent-kafka's `on_delivery`.

Sources: confluent-kafka-python (Producer, Consumer, AdminClient), kafka-python, aiokafka, Kafka's Java
clients.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, NoReturn

from streamlog.config import TopicConfig
from streamlog.config.options import is_known_option
from streamlog.errors import ConfigError, UnknownNameError
from streamlog.errors.wording import closest

OTHER_NAMES: Final[Mapping[str, Mapping[str, str]]] = {
    "Producer": {
        "produce": "send(topic, value, key)",
        "produce_batch": "send_many(topic, [(key, value), ...])",
        "send_batch": "send_many(topic, [(key, value), ...])",
        "poll": "future.add_done_callback(...): callbacks run by themselves; flush() waits for all",
        "list_topics": "cluster.topics",
        "metrics": "cluster.metrics()",
        "send_and_wait": "send(topic, value, key).result()",
        "purge": "close()",
        "stop": "close()",
        "partitions_for_topic": "partitions_for(topic)",
        "partitionsFor": "partitions_for(topic)",
    },
    "Consumer": {
        "consume": "poll(timeout, max_records)",
        "commit_sync": "commit()",
        "commit_async": "commit()",
        "store_offsets": "commit({partition: next_offset})",
        "get_watermark_offsets": "beginning_offsets([...]) and end_offsets([...])",
        "highwater": "end_offsets([...])",
        "list_topics": "cluster.topics",
        "topics": "cluster.topics",
        "partitions_for_topic": "cluster.topic(name).partitions",
        "partitions_for": "cluster.topic(name).partitions",
        "incremental_assign": "assign([...]) with all partitions",
        "incremental_unassign": "assign([...]) with those that remain",
        "memberid": "group.members()",
        "get_message": "poll()",
        "get_messages": "poll()",
        "metrics": "cluster.metrics()",
        "getmany": "poll(timeout, max_records)",
        "getone": "poll(timeout, max_records=1)",
        "stop": "close()",
        "commitSync": "commit()",
        "commitAsync": "commit()",
        "seekToBeginning": "seek_to_beginning(partitions)",
        "seekToEnd": "seek_to_end(partitions)",
        "offsetsForTimes": "offsets_for_times({partition: ms})",
        "beginningOffsets": "beginning_offsets([...])",
        "endOffsets": "end_offsets([...])",
        "partitionsFor": "cluster.topic(name).partitions",
    },
    "Cluster": {
        "create_topics": "create_topic(name, partitions=...)",
        "delete_topics": "delete_topic(name)",
        "createTopics": "create_topic(name, partitions=...)",
        "deleteTopics": "delete_topic(name)",
        "list_topics": "topics",
        "describe_topics": "topic(name)",
        "describe_cluster": "brokers",
        "create_partitions": "topic(name).add_partitions(total)",
        "alter_configs": "topic(name).alter_config({...})",
        "incremental_alter_configs": "topic(name).alter_config({...})",
        "describe_configs": "topic(name).config",
        "delete_records": "topic(name)[number].delete_records(before_offset)",
        "list_offsets": "topic(name)[number].high_watermark",
        "list_groups": "groups",
        "list_consumer_groups": "groups",
        "describe_consumer_groups": "consumer_group(name).members()",
        "list_consumer_group_offsets": "consumer_group(name).offsets()",
        "alter_consumer_group_offsets": "consumer_group(name).reset_offsets({partition: offset})",
        "delete_consumer_groups": "consumer_group(name).delete()",
        "produce": "producer().send(topic, value, key)",
        "send": "producer().send(topic, value, key)",
        "subscribe": "consumer_group(name, topics).consumer()",
    },
}

_TRANSACTIONS: Final = (
    'write `with cluster.producer(transactional_id="t-1") as p, p.transaction(consumer): p.send(...)`'
)
NAMES_WITHOUT_EQUIVALENT: Final[Mapping[str, Mapping[str, str]]] = {
    "Producer": dict.fromkeys(
        (
            *("init_transactions", "begin_transaction", "commit_transaction", "abort_transaction"),
            *("initTransactions", "beginTransaction", "commitTransaction", "abortTransaction"),
            *("send_offsets_to_transaction", "sendOffsetsToTransaction"),
        ),
        _TRANSACTIONS,
    ),
    "Consumer": {"consumer_group_metadata": _TRANSACTIONS, "groupMetadata": _TRANSACTIONS},
}

_SECONDS: Final = {"timeout_ms": "timeout, in seconds"}
_FORMATS: Final = {
    **dict.fromkeys(
        ("value_deserializer", "value_serde", "value_type", "schema", "serde", "format"), "value"
    ),
    **dict.fromkeys(("key_deserializer", "key_serde", "key_type"), "key"),
}
ARGUMENTS: Final[Mapping[str, Mapping[str, str]]] = {
    "send": {"on_delivery": "send(...).add_done_callback(f)"},
    "flush": _SECONDS,
    "close": _SECONDS,
    "poll": {**_SECONDS, "num_messages": "max_records"},
    "poll_columns": {**_SECONDS, "num_messages": "max_records", "columns": "fields"},
    "commit": {
        **_SECONDS,
        "asynchronous": "commit(): it waits until the offsets are stored",
        "message": "offsets={TopicPartition(record.topic, record.partition): record.offset + 1}",
    },
    "subscribe": {
        "on_assign": "on_assigned",
        "on_revoke": "on_revoked",
        "listener": "on_assigned, on_revoked and on_lost",
        "pattern": "topics=re.compile(...)",
    },
    "create_topic": {
        "num_partitions": "partitions",
        "topic_configs": "config",
        "if_not_exists": "exist_ok",
    },
    "declare_topic": {**_FORMATS, "num_partitions": "partitions", "topic_configs": "config"},
    "alter_config": {"topic_configs": "config", "configs": "config"},
    "stream": {**_FORMATS, "time": "timestamp", "timestamp_extractor": "timestamp"},
    "table": {**_FORMATS, "name": "store", "materialized": "store"},
    "global_table": {**_FORMATS, "name": "store", "materialized": "store"},
    "to": {"value_serializer": "value", "key_serializer": "key", "key_serde": "key", "value_serde": "value"},
}
"""For each method, the argument names of other clients and their streamlog equivalents."""


class OtherName:
    """A descriptor for another client's name. Accessing it raises an error that suggests the equivalent."""

    __slots__ = ("name", "suggestion", "remark")

    def __init__(self, name: str, suggestion: str | None, remark: str) -> None:
        self.name = name
        self.suggestion = suggestion
        self.remark = remark

    def __repr__(self) -> str:
        return f"<unsupported name: {self.remark}>"

    def __get__(self, instance: object, kind: type) -> NoReturn:
        raise UnknownNameError(
            f"{kind.__name__} has no attribute {self.name!r}; {self.remark}",
            name=self.name,
            suggestion=self.suggestion,
            allowed=tuple(name for name in dir(kind) if not name.startswith("_")),
        )


class Listed(type):
    """A metaclass that hides `OtherName` attributes from `dir`."""

    def __dir__(cls) -> list[str]:
        return supported_names(super().__dir__(), cls)


class SuggestingNames(Listed):
    """The metaclass of the public client classes, which adds their `OtherName` attributes."""

    def __init__(cls, name: str, bases: tuple[type, ...], names: dict[str, Any], **options: Any) -> None:
        super().__init__(name, bases, names, **options)
        for other, equivalent in OTHER_NAMES.get(name, {}).items():
            setattr(cls, other, OtherName(other, equivalent, f"did you mean `{equivalent}`?"))
        for other, why in NAMES_WITHOUT_EQUIVALENT.get(name, {}).items():
            setattr(cls, other, OtherName(other, None, why))

    if not TYPE_CHECKING:

        def __call__(cls, *given, **options):
            # Catch direct construction, as in Producer({"bootstrap.servers": ...}) or KafkaConsumer("topic").
            if not given or isinstance(given[0], (str, bytes, dict)):
                raise _direct_construction_error(cls, given[0] if given else options)
            return super().__call__(*given, **options)


class SuggestsNames(metaclass=SuggestingNames):
    """The base of the public client classes, which suggests equivalents for other clients' names."""

    __slots__ = ()

    def __dir__(self) -> list[str]:
        return supported_names(super().__dir__(), type(self))


_FACTORIES: Final[Mapping[str, str]] = {
    "Producer": "cluster.producer(...)",
    "Consumer": "cluster.consumer_group(name, topics).consumer()",
    "Cluster": "streamlog.open(path)",
}


def _direct_construction_error(cls: type, given: object) -> ConfigError:
    equivalent = next(_FACTORIES[base.__name__] for base in cls.__mro__ if base.__name__ in _FACTORIES)
    return ConfigError(
        f"{cls.__name__} cannot be instantiated directly; did you mean `{equivalent}`?",
        option=cls.__name__,
        value=given,
        allowed=equivalent,
        suggestion=equivalent,
    )


def unknown_argument(
    method: Callable[..., Any], others: Mapping[str, object], options: Iterable[str] = ()
) -> ConfigError:
    """Build the error for an unknown keyword argument, suggesting its equivalent or the closest valid name.

    `options` are the keywords that the method accepts in addition to its named parameters.
    """
    name, value = next(iter(others.items()))
    code = method.__code__
    named = code.co_varnames[1 : code.co_argcount + code.co_kwonlyargcount]
    taken = tuple(argument for argument in named if argument not in others)
    suggestion = ARGUMENTS[method.__name__].get(name)
    if suggestion is None:
        suggestion = closest(name, (*taken, *options))
    hint = f"did you mean `{suggestion}`?" if suggestion else f"valid arguments: {', '.join(taken)}"
    return ConfigError(
        f"unknown argument {name}={value!r:.80} for {method.__name__}(); {hint}",
        option=name,
        value=value,
        allowed=taken,
        suggestion=suggestion,
    )


def check_topic_options(method: Callable[..., Any], given: Mapping[str, object]) -> None:
    """Raise ConfigError, with a suggestion, if an extra keyword argument is not a topic option."""
    for name, value in given.items():
        if name in ARGUMENTS[method.__name__] or not is_known_option(TopicConfig, name):
            raise unknown_argument(method, {name: value}, [option.name for option in TopicConfig.options()])


def supported_names(names: Iterable[str], kind: type) -> list[str]:
    absent = {name for base in kind.__mro__ for name, value in vars(base).items() if type(value) is OtherName}
    return [name for name in names if name not in absent]
