"""Translate Kafka Connect configurations into streamlog connectors.

    {"name": "logs", "config": {"connector.class": "FileStreamSource", "file": "app.log", "topic": "lines"}}
    -->  logs: from app.log to the topic lines

`KINDS` has an entry for each commonly used connector class. Options that do not apply to streamlog are
ignored. Options that would behave differently are rejected, because accepting them would silently produce
different results than Kafka Connect.

Based on the documentation of Apache Kafka (FileStream), and of Confluent and Aiven (JDBC, Elasticsearch,
OpenSearch, S3, HTTP).
"""

import os
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl, quote, urlencode

import msgspec

from streamlog.connectors.servers.search_sink import TOPIC_INDEX
from streamlog.connectors.settings.endpoints import TOPIC, Step
from streamlog.errors import ConfigError
from streamlog.errors.wording import closest
from streamlog.files import local_path
from streamlog.record import Record

type Config = Mapping[str, str]


class Kind(NamedTuple):
    """The translation rules for one Kafka Connect connector class."""

    names: tuple[str, ...]
    """The class names, without the package or the `Connector` suffix."""
    steps: Callable[[str, Config], list[Step]]
    options: Mapping[str, str]
    """The streamlog name of each option. An empty name means that `steps` handles it or ignores it."""
    only: Mapping[str, tuple[str, ...]] = {}
    """The supported values of options whose other values streamlog does not implement."""


def steps_of(name: str, config: Config) -> list[Step]:
    """Translate a Kafka Connect configuration into connector definitions. Raise `ConfigError` if invalid."""
    config = {option: value.strip() for option, value in config.items()}  # as Kafka's ConfigDef does
    word = config.get("connector.class", "").rpartition(".")[2].removesuffix("Connector")
    kind = next((kind for kind in KINDS if word in kind.names), None)
    if kind is None:
        known = [name for kind in KINDS for name in kind.names]
        raise _unknown(name, f"connector.class {word!r}", word, known, f"supported: {', '.join(known)}")
    known_options = {**COMMON, **kind.options}
    only = {**ONLY, **kind.only}
    options: dict[str, Any] = {"errors_tolerance": "none"}
    if word.endswith("Sink"):  # sinks decode registered data by themselves
        urls = _accepted("key.converter.schema.registry.url value.converter.schema.registry.url")
        known_options |= dict.fromkeys(urls, "schema_registry_url")
        if len({config[option] for option in urls.keys() & config.keys()}) > 1:
            raise ConfigError(
                f"{name}: {' and '.join(urls)} differ; supported: one registry", option=min(urls)
            )
        only |= dict.fromkeys(("key.converter", "value.converter"), (*_PLAIN, *_REGISTERED))
    for option, value in config.items():
        if option not in known_options:
            hint = ALTERNATIVES.get(option.partition(".")[0], f"{word} has no such option in streamlog")
            raise _unknown(name, option, option, known_options, hint)
        allowed = only.get(option)
        if allowed is not None and value.rpartition(".")[2].lower() not in allowed:
            raise ConfigError(
                f"{name}: {option}={value}; supported: {' or '.join(allowed)}", option=option, value=value
            )
        if known_options[option]:
            options[known_options[option]] = _typed(value)
    return [step._replace(options={**options, **step.options}) for step in kind.steps(name, config)]


def _unknown(name: str, what: str, word: str, known: Iterable[str], otherwise: str) -> ConfigError:
    near = closest(word, known)
    hint = f"did you mean {near!r}?" if near else otherwise
    return ConfigError(f"{name}: {what} is not supported; {hint}", option=what)


def _typed(value: str) -> Any:
    if value.lower() in ("true", "false"):
        return value.lower() == "true"
    return int(value) if value.removeprefix("-").isdecimal() else value


def _required(name: str, config: Config, *options: str) -> str:
    """Return the value of the first of `options` that is set. Raise `ConfigError` if none is."""
    for option in options:
        if config.get(option):
            return config[option]
    raise ConfigError(f"{name}: {' or '.join(options)} is missing", option=options[0])


def _topics(name: str, config: Config) -> list[str]:
    return [TOPIC + topic for topic in _split(_required(name, config, "topics"))]


def _split(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


# -- connector classes ---------------------------------------------------------------------------------------


def _file_source(name: str, config: Config) -> list[Step]:
    path = os.path.abspath(local_path(_required(name, config, "file"), "file"))
    return [Step(name, path, TOPIC + _required(name, config, "topic"), {"format": "text"})]


def _file_sink(name: str, config: Config) -> list[Step]:
    path = os.path.abspath(local_path(_required(name, config, "file"), "file"))
    is_registered = config.get("value.converter", "").rpartition(".")[2].lower() in _REGISTERED
    options = {"format": "jsonl" if is_registered else "text", "include_keys": False, "append": True}
    return [Step(name, _topics(name, config), path, options)]


def _database(name: str, config: Config) -> str:
    """Convert a JDBC URL: `jdbc:postgresql://host/shop?user=ann` becomes `postgresql://ann:@host/shop`."""
    url = _required(name, config, "connection.url").removeprefix("jdbc:")
    if url.startswith("sqlite:"):
        return f"sqlite:///{url.removeprefix('sqlite:')}"
    scheme, _, rest = url.partition("://")
    place, _, query = rest.partition("?")
    others = dict(parse_qsl(query))
    user = config.get("connection.user", others.pop("user", ""))
    password = config.get("connection.password", others.pop("password", ""))
    credentials = f"{quote(user, safe='')}:{quote(password, safe='')}@" if user else ""
    return f"{scheme}://{credentials}{place}{'?' if others else ''}{urlencode(others)}"


def _rows_source(name: str, config: Config) -> list[Step]:
    url, prefix = _database(name, config), config.get("topic.prefix", "")
    # The incrementing mode asks for new rows only.
    options = {"append": True, "column": config.get("incrementing.column.name") or "id"}
    if config.get("query"):
        topic = TOPIC + _required(name, config, "topic.prefix")
        return [Step(name, url, topic, {**options, "select": config["query"]})]
    tables = _split(_required(name, config, "table.whitelist", "table.include.list", "query"))
    schema = config.get("schema.pattern", "")
    return [
        Step(
            name if len(tables) == 1 else f"{name}-{table}",
            url,
            TOPIC + prefix + table,
            {
                **options,
                "select": f"{schema}.{table}" if schema.isidentifier() and "." not in table else table,
            },
        )
        for table in tables
    ]


def _rows_sink(name: str, config: Config) -> list[Step]:
    topics, options = _topics(name, config), dict[str, Any]()
    table = config.get("table.name.format", "${topic}")
    if "${topic}" in table and table != "${topic}" and len(topics) > 1:
        raise ConfigError(
            f"{name}: table.name.format={table}; supported with several topics: ${{topic}}", option="table"
        )
    if table != "${topic}":
        options["table"] = table.replace("${topic}", topics[0].removeprefix(TOPIC))
    if config.get("pk.mode", "none") == "none":
        options["transform"] = _without_key
    elif config["pk.mode"] == "record_key":
        options["key_ignore"] = False
    return [Step(name, topics, _database(name, config), options)]


def _without_key(record: Record) -> Record:
    return msgspec.structs.replace(record, key=None)


def _with_user(url: str, config: Config, user: str) -> str:
    """Add the user name and password from the configuration to a URL."""
    if not config.get(user):
        return url
    scheme, _, rest = url.partition("://")
    password = quote(config.get("connection.password", ""), safe="")
    return f"{scheme}://{quote(config[user], safe='')}:{password}@{rest}"


def _search_sink(name: str, config: Config) -> list[Step]:
    url = _required(name, config, "connection.url")
    if "," in url:
        raise ConfigError(f"{name}: connection.url={url}; supported: one URL", option="connection.url")
    url = url.rstrip("/") + "/"
    if url.count("/") > 3:  # the path is a prefix, and not an index
        url += TOPIC_INDEX
    return [Step(name, _topics(name, config), _with_user(url, config, "connection.username"), {})]


def _bucket_sink(name: str, config: Config) -> list[Step]:
    _required(name, config, "format.class")  # required, because Kafka Connect would default to Avro
    scheme, _, endpoint = config.get("store.url", "").rpartition("://")
    region = config.get("s3.region", "")
    given = {"region": region, "endpoint_override": endpoint, "scheme": scheme}
    query = urlencode({option: value for option, value in given.items() if value})
    key, secret = (
        quote(config.get(f"aws.{option}", ""), safe="") for option in ("access.key.id", "secret.access.key")
    )
    place = f"{_required(name, config, 's3.bucket.name')}/{config.get('topics.dir', 'topics')}"
    credentials = f"{key}:{secret}@" if key else ""
    fields = _split(config.get("partition.field.name", ""))
    options: dict[str, Any] = {"append": True, **({"partition_by": fields} if fields else {})}
    intervals = []
    for option in ("rotate.interval.ms", "rotate.schedule.interval.ms"):
        intervals.append(_typed(config.get(option, "-1")))  # -1 disables the option
        if not isinstance(intervals[-1], int):
            raise ConfigError(f"{name}: {option}={config[option]}; allowed: an integer", option=option)
    if max(intervals) > 0:
        options["file_ms_max"] = min(interval for interval in intervals if interval > 0)
    return [
        Step(name, _topics(name, config), f"s3://{credentials}{place}{'?' if query else ''}{query}", options)
    ]


def _http_sink(name: str, config: Config) -> list[Step]:
    url = _required(name, config, "http.api.url", "http.url")
    if "${" in url:
        raise ConfigError(f"{name}: {url} depends on the record; supported: one URL", option="http.api.url")
    separator = config.get("header.separator", "|")
    headers = [header.partition(":") for header in config.get("headers", "").split(separator) if header]
    given = {header.strip(): value.strip() for header, _, value in headers}
    if config.get("http.headers.authorization"):
        given["Authorization"] = config["http.headers.authorization"]
    options = {"headers": given} if given else {}
    return [
        Step(name, _topics(name, config), "webhook+" + _with_user(url, config, "connection.user"), options)
    ]


# -- option tables -------------------------------------------------------------------------------------------


def _accepted(names: str) -> dict[str, str]:
    """Mark options as accepted but not mapped: a function above handles them, or they are ignored."""
    return dict.fromkeys(names.split(), "")


COMMON: Final = {
    "consumer.override.max.poll.records": "max_poll_records",
    "errors.deadletterqueue.topic.name": "errors_deadletterqueue_topic_name",
    "errors.retry.delay.max.ms": "errors_retry_delay_max_ms",
    "errors.retry.timeout": "errors_retry_timeout",
    "errors.tolerance": "errors_tolerance",
    "tasks.max": "tasks_max",
    **_accepted(
        "name connector.class errors.log.enable errors.log.include.messages "
        "errors.deadletterqueue.context.headers.enable errors.deadletterqueue.topic.replication.factor "
        "key.converter key.converter.schemas.enable value.converter value.converter.schemas.enable"
    ),
}
"""The options common to all connector classes."""
_PLAIN: Final = ("stringconverter", "bytearrayconverter", "jsonconverter")
_REGISTERED: Final = ("avroconverter", "protobufconverter", "jsonschemaconverter")
ONLY: Final = {
    "key.converter": _PLAIN,
    "value.converter": _PLAIN,
    "key.converter.schemas.enable": ("false",),
    "value.converter.schemas.enable": ("false",),
}
ALTERNATIVES: Final = {
    "transforms": "use transform= with connectors.Worker in Python",
    "predicates": "use predicate= with connectors.Worker in Python",
}
_RETRY_OPTIONS: Final = _accepted("max.retries retry.backoff.ms connection.attempts connection.backoff.ms")
"""Retry options that are ignored, because `errors.retry.timeout` alone limits retries."""

KINDS: Final = (
    Kind(("FileStreamSource",), _file_source, _accepted("file topic batch.size")),
    Kind(("FileStreamSink",), _file_sink, _accepted("file topics")),
    Kind(
        ("JdbcSource",),
        _rows_source,
        {
            "incrementing.column.name": "",
            "timestamp.delay.interval.ms": "settle_ms",
            **_accepted(
                "connection.url connection.user connection.password mode topic.prefix query table.whitelist "
                "table.include.list poll.interval.ms batch.max.rows validate.non.null numeric.mapping "
                "dialect.name table.types schema.pattern"
            ),
            **_RETRY_OPTIONS,
        },
        {"mode": ("incrementing",)},
    ),
    Kind(
        ("JdbcSink",),
        _rows_sink,
        {
            "auto.evolve": "auto_evolve",
            "batch.size": "max_poll_records",
            "pk.fields": "key",
            **_accepted(
                "connection.url connection.user connection.password topics table.name.format insert.mode pk.mode "
                "delete.enabled auto.create dialect.name"
            ),
            **_RETRY_OPTIONS,
        },
        {
            "insert.mode": ("insert", "upsert"),
            "pk.mode": ("none", "record_key", "record_value"),
            "delete.enabled": ("true",),
        },
    ),
    Kind(
        ("ElasticsearchSink", "OpensearchSink", "OpenSearchSink"),
        _search_sink,
        {
            "batch.size": "max_poll_records",
            "connection.compression": "compression",
            "key.ignore": "key_ignore",
            **_accepted(
                "connection.url connection.username connection.password topics type.name "
                "behavior.on.malformed.documents behavior.on.null.values write.method schema.ignore "
                "compact.map.entries linger.ms flush.timeout.ms read.timeout.ms connection.timeout.ms "
                "max.buffered.records max.in.flight.requests"
            ),
            **_RETRY_OPTIONS,
        },
        {
            "behavior.on.malformed.documents": ("fail",),
            "behavior.on.null.values": ("delete",),
            "write.method": ("insert",),
        },
    ),
    Kind(
        ("S3Sink",),
        _bucket_sink,
        {
            "flush.size": "file_records_max",
            **_accepted(
                "s3.bucket.name s3.region store.url topics topics.dir format.class aws.access.key.id "
                "aws.secret.access.key storage.class s3.part.size timezone partitioner.class partition.field.name "
                "schema.compatibility locale rotate.interval.ms rotate.schedule.interval.ms"
            ),
        },
        {
            "format.class": ("parquetformat",),
            "partitioner.class": ("defaultpartitioner", "fieldpartitioner"),
        },
    ),
    Kind(
        ("HttpSink",),
        _http_sink,
        {
            "batch.max.size": "batch",
            "request.method": "method",
            **_accepted(
                "http.api.url http.url topics headers header.separator auth.type connection.user "
                "connection.password request.body.format http.authorization.type http.headers.authorization "
                "batching.enabled"
            ),
            **_RETRY_OPTIONS,
        },
        {
            "auth.type": ("none", "basic"),
            "http.authorization.type": ("none", "static"),
            "request.body.format": ("json",),
        },
    ),
)
"""The supported connector classes."""
