"""Resolve the endpoints (names, paths and URLs) used on the command line and in connector files.

logs/*.log, ./notes.txt, /var/log     files            sqlite:///shop.db, postgresql://...    a table
lines, topic:run                      a topic          lake/, s3://bucket/orders              Parquet files

`OUTSIDE` lists the external endpoints, which are all those that are not topics.
"""

import os
import re
from annotationlib import Format
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import closing
from hashlib import blake2b
from inspect import Parameter, signature
from typing import Any, Final, NamedTuple

from streamlog.connectors.databases.query_source import polled_table, query
from streamlog.connectors.databases.sql_sink import sql
from streamlog.connectors.files.file_options import files
from streamlog.connectors.files.file_sink import file
from streamlog.connectors.files.file_source import FileSource
from streamlog.connectors.files.output_formats import BUCKET_ENDINGS
from streamlog.connectors.files.parquet_sink import parquet
from streamlog.connectors.mirror.mirror_connector import mirror
from streamlog.connectors.running.options import Options
from streamlog.connectors.running.positions import move_position, stored_positions
from streamlog.connectors.servers.http_source import HttpSource, http
from streamlog.connectors.servers.search_sink import search
from streamlog.connectors.servers.webhook_sink import webhook
from streamlog.connectors.worker import Worker
from streamlog.errors import ConfigError, ConnectorError
from streamlog.errors.redacting import describe_error, without_passwords
from streamlog.errors.wording import closest
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.groups.consumer_group import RESET, committed_with_metadata
lazy from streamlog.connectors.databases.postgres_source import postgres
lazy from streamlog.connectors.databases.table_source import named_table, tables
lazy from streamlog.connectors.running.sink_positions import current_positions

TOPIC: Final = "topic:"
_SQLITE: Final = "sqlite:///"
_BOOLEANS: Final = {
    **dict.fromkeys(("true", "yes", "on", "1"), True),
    **dict.fromkeys(("false", "no", "off", "0", ""), False),
}
_NOT_IN_TOPICS: Final = re.compile(r"[/:*?~\\]")
_NOT_IN_NAMES: Final = re.compile(r"[^\w.]+", re.ASCII)
_SIMPLE: Final = re.compile(r"/?[\w.]+(/[\w.]+)*", re.ASCII)
"""Matches topics and paths that convert to a connector name unambiguously."""
_BEFORE_LATER_AT: Final = re.compile(
    r"(?:(?:webhook\+)?https?|s3|sqlite[+\w]*)://(?:[^/?]*@)?([^/?@]*[/?]\S*)@"
    r"|[+\w]+://(?:\S*?@)?([^/?@]*/[^?@]*)\?\w+=\S*@"
)
"""Captures a URL's address before an `@` in its path or query. A database's password may contain `/` and `?`."""


class Outside(NamedTuple):
    """A type of external endpoint. Its source and sink factories take the endpoint and their own options."""

    syntax: str
    """The syntax, as shown in error messages."""
    schemes: tuple[str, ...]
    """The URL schemes, without any `+suffix`. An empty string matches a plain path."""
    endings: tuple[str, ...]
    """The path suffixes. An empty string matches any path."""
    source: Callable[..., Any] | None
    """The source factory. If it has a `select` option, that defaults to the topic's name."""
    sink: Callable[..., Any] | None


class Step(NamedTuple):
    """The definition of a connector: its name, its two endpoints and their options."""

    name: str
    source: str | list[str]
    """An external endpoint, several paths, or one or more topics."""
    target: str
    options: dict[str, Any]


OUTSIDE: Final = (
    Outside(
        "sqlite:///FILE, postgresql://USER:PASSWORD@HOST/DATABASE, mysql://..., mariadb://...",
        ("sqlite", "postgres", "postgresql", "mysql", "mariadb"),
        ("",),
        query,
        sql,
    ),
    Outside("http://HOST:9200/INDEX of a search engine", ("http", "https"), ("",), None, search),
    Outside("http://HOST/PATH that returns JSON", ("http", "https"), ("",), http, None),
    Outside("webhook+http://HOST/PATH", ("webhook",), ("",), None, webhook),
    Outside("kafka://HOST:PORT", ("kafka",), ("",), mirror, None),
    Outside("s3://BUCKET/NAME", ("s3",), BUCKET_ENDINGS, None, file),
    Outside("s3://BUCKET/NAME", ("s3",), ("",), None, parquet),
    Outside("FOLDER/", ("",), ("/", "\\", ".parquet"), None, parquet),
    Outside("a path", ("",), ("",), files, file),
)
"""The types of external endpoint. The first match is used."""


def topic_of(place: str) -> str | None:
    """Return the topic that an endpoint names, or `None` if it is external, such as a file or database."""
    if place.startswith(TOPIC):
        return place.removeprefix(TOPIC)
    return None if _NOT_IN_TOPICS.search(place) or os.path.exists(place) else place


def topics_of(places: str | list[str]) -> list[str] | None:
    """Return the topics that the endpoints name, or `None` if any of them is external."""
    topics = [topic_of(place) for place in ([places] if isinstance(places, str) else places)]
    return None if None in topics else [str(topic) for topic in topics]


def with_topic(source: str | list[str], target: str) -> tuple[Any, str]:
    """If both endpoints seem external, mark the bare name as a topic although a file or folder has that name.

    Of two bare names, the topic is the one that is named like a folder, or the second of two equal ones.
    """
    if topics_of(source) is not None or topic_of(target) is not None:
        return source, target
    names = [name.removeprefix(TOPIC) for name in ([source] if isinstance(source, str) else source)]
    may_read = not any(map(_NOT_IN_TOPICS.search, names))
    may_write = not _NOT_IN_TOPICS.search(target)
    if may_read and may_write:
        may_read = source != target and not any(map(os.path.isfile, names))
        may_write = os.path.isdir(target)
    if may_read == may_write:
        return source, target
    if may_write:
        return source, TOPIC + target
    return TOPIC + source if isinstance(source, str) else [TOPIC + name for name in names], target


def name_for(source: str, target: str) -> str:
    """Derive a stable, unique connector name from two endpoints. The name contains no passwords."""
    matches = filter(None, map(_BEFORE_LATER_AT.match, (source, target)))
    omitted = [_digest(without_passwords(match[1] or match[2])) for match in matches]
    return "-".join([_base_name(source, target), *omitted])


def _base_name(source: str, target: str) -> str:
    """Derive a name that omits everything before a URL's last `@`, because that could be a password."""
    places = [_named(place) for place in (source, target)]
    name = _short_name(places)
    if all(map(_SIMPLE.fullmatch, places)) and name.count("-to-") == 1:
        return name
    return f"{name}-{_digest(' '.join(places))}"


def name_in(cluster: Cluster, source: str, target: str) -> str:
    """Return the result of `name_for`, or a shorter name if the connector has already run under it.

    A shorter name lacks a digest, so several endpoints may have shared it. It is kept for file sources and for
    sinks that store their own positions, because those positions identify the endpoint. Any other connector
    moves the position to its unique name, so that the others start from the beginning instead of skipping data.

    A local target or a database that is written to also keeps the name that it had at another path or address.
    """
    if (
        earlier := _name_in_target(cluster, source, target) or _name_of_spelling(cluster, source, target)
    ) is not None:
        return earlier
    name = name_for(source, target)
    short = _short_name([_named(source), _named(target)])
    if name == short:
        return name
    topic = topic_of(target)
    if topic is not None:
        known = {place.partition("/")[0] for place, filled in stored_positions(cluster) if filled == topic}
        identifies_endpoint = "://" not in source
    elif "://" in target or os.path.exists(os.path.expanduser(target)):
        known = {group.removeprefix("connect-") for group in cluster.groups}
        identifies_endpoint = _factory(target, is_source=False) not in (search, webhook)
    else:
        return name  # the target does not exist, so the short name belongs to another path
    if (base := _base_name(source, target)) in known:
        short = base
    if name in known or short not in known:
        return name
    if identifies_endpoint:
        return short
    move_position(cluster, short, name)
    return name


def _name_in_target(cluster: Cluster, source: str, target: str) -> str | None:
    """Return the generated name under which a local target or a database stores its furthest position in the topic."""
    topic = topic_of(source)
    path = os.path.expanduser(target.removeprefix(_SQLITE))
    if topic is None:
        return None
    factory = _factory(target, is_source=False)
    is_server = factory is sql and not target.startswith("sqlite")
    if not (is_server or os.path.exists(path)):
        return None
    schemes = "(?:postgres|mysql|mariadb)" if is_server else "sqlite-"
    suffix = rf"{schemes}\S*-[0-9a-f]{{8}}" if factory is sql else r"\S+"
    names = f"{re.escape(_short_name([topic]))}-to-{suffix}"
    place = re.compile(rf"({names}) (\S+)-\d+ (\S+)")
    name = name_for(source, target)
    groups = {group for group in cluster.groups if re.fullmatch(f"connect-{names}", group)}
    if is_server and groups == {f"connect-{name}"}:
        return None
    with closing(factory(target)) as sink:
        try:
            stored = sink.positions()
        except Exception as error:
            if f"connect-{name}" in cluster.groups or (is_server and not groups):
                return None  # the connector retries, or reports the error
            raise ConnectorError(f"cannot write to {shown(target)}: {describe_error(error)}") from error
    topics = {name for name in cluster.topics if f"{name}.".startswith(f"{topic}.")}  # as with --all-tables
    progress: Counter[str] = Counter()
    for position in current_positions(stored).values():
        found = place.fullmatch(position.place)
        if (
            found
            and found[2] in topics
            and (cluster.topic(found[2]).topic_id == found[3] or _was_moved(cluster, found[1]))
        ):
            progress[found[1]] += position.offset
    return name if name in progress else max(progress, key=progress.__getitem__, default=None)


def _was_moved(cluster: Cluster, name: str) -> bool:
    """Return whether a sink has offsets to adopt, as after a mirror, which gives its topics new IDs."""
    commits = committed_with_metadata(cluster.consumer_group(f"connect-{name}"), None)
    return any(commit.metadata.startswith(RESET) for commit in commits.values())


def _name_of_spelling(cluster: Cluster, source: str, target: str) -> str | None:
    """Return the name under which a SQLite database has been read, with its relative or absolute path."""
    if not source.startswith(_SQLITE):
        return None
    path = source.removeprefix(_SQLITE)
    relative = os.path.abspath(path).removeprefix(os.path.join(os.getcwd(), ""))
    known = {
        place.partition("/")[0] for place, topic in stored_positions(cluster) if topic == topic_of(target)
    }
    paths = path, relative, f"./{relative}", os.path.abspath(path)
    return next((name for path in paths if (name := name_for(_SQLITE + path, target)) in known), None)


def _short_name(places: list[str]) -> str:
    return "-to-".join(_NOT_IN_NAMES.sub("-", place).strip("-") or "all" for place in places)


def _named(place: str) -> str:
    if "://" in place:
        address, _, query = without_passwords(re.sub(r"//[^\s]*@", "//", place)).partition("?")
        if place.startswith("http") and query:  # a different query string is a different source
            return f"{address}-{_digest(query)}"
        return address.replace("***", _digest(place)) if place.startswith("webhook") else address
    return topic_of(place) or os.path.abspath(os.path.expanduser(place))


def _digest(text: str) -> str:
    return blake2b(text.encode(), digest_size=4).hexdigest()


def shown(places: str | list[str]) -> str:
    """Format endpoints for display, with passwords redacted."""
    return without_passwords(places if isinstance(places, str) else ", ".join(places))


def check(source: str | list[str], target: str) -> None:
    """Raise `ConfigError` unless one side is a topic and the other is a supported external endpoint."""
    source_topics = topics_of(source)
    target_topic = topic_of(target)
    if (source_topics is None) == (target_topic is None):
        what = "both topics" if source_topics else "both external"
        hint = "Write a file in this directory as ./NAME, and a topic as topic:NAME"
        if isinstance(source, str) and re.fullmatch(r"[\w.-]+\.\*", source):
            hint = (
                f"{source} is read as a file pattern. Name one topic, such as {source[:-1]}TABLE, or copy all "
                f"imported tables with `streamlog connect DATABASE {source[:-2]} {shown(target)} --all-tables`"
            )
        raise ConfigError(
            f"{shown(source)} and {shown(target)} are {what}; one side must be a topic, and the other "
            f"a file, database or server. {hint}",
            option="to",
        )
    if source_topics is None:
        if not isinstance(source, str) and any("://" in place for place in source):
            raise ConfigError(f"{shown(source)}: allowed: one URL, or several paths", option="from")
        for place in [source] if isinstance(source, str) else source:
            _factory(place, is_source=True)
    else:
        _factory(target, is_source=False)


def add(
    worker: Worker,
    name: str,
    source: str | list[str],
    target: str,
    options: Mapping[str, Any],
    is_named: bool = True,
) -> Any:
    """Add a connector between topics and an external endpoint to a worker.

    Args:
        worker: The worker that runs the connector.
        name: The connector's name.
        source: The endpoint to read, or a list of topics or paths.
        target: The endpoint to write to.
        options: The options of the source or sink, together with those of the connector.
        is_named: Whether the user has chosen the name.

    Returns:
        The source or sink that was created.

    Raises:
        ConfigError: An endpoint or option is invalid.
    """
    check(source, target)
    source_topics = topics_of(source)
    target_topic = topic_of(target)
    if target_topic is not None:
        factory = _factory(source if isinstance(source, str) else source[0], is_source=True)
        if factory is query and "tables" in options:
            factory = postgres  # change data capture
        elif factory is query and "poll" in options:
            factory = polled_table
        elif factory is query and "table" in options:
            factory = tables
        elif factory is query and "column" not in options:
            factory = named_table
            if option := min(options.keys() & {"key", "settle_ms"}, default=None):
                raise ConfigError(
                    f'connector {name!r}: {option} needs poll, as in poll = "id"', option=option
                )
        own, others = _split_options(name, factory, {"select": target_topic}, options)
        subject = factory(source, **own)
        if isinstance(subject, (FileSource, HttpSource)):
            subject.has_generated_name = not is_named
        worker.source(name, subject, to=target_topic, **others)
    else:
        assert source_topics is not None
        factory = _factory(target, is_source=False)
        own, others = _split_options(name, factory, {}, options)
        subject = factory(target, **own)
        worker.sink(name, subject, source_topics, **others)
    return subject


def _factory(place: str, is_source: bool) -> Callable[..., Any]:
    """Return the source or sink factory for an external endpoint. Raise `ConfigError` if there is none."""
    scheme, mark, rest = place.partition("://")
    scheme, path = (scheme.partition("+")[0], rest.partition("?")[0]) if mark else ("", place)
    if not os.path.isfile(os.path.expanduser(place)):  # an existing file cannot become a Parquet directory
        path = path.lower() + ("/" if os.path.isdir(os.path.expanduser(place)) else "")
    known = [
        endpoint for endpoint in OUTSIDE if (endpoint.source if is_source else endpoint.sink) is not None
    ]
    for endpoint in known:
        if scheme in endpoint.schemes and path.endswith(endpoint.endings):
            factory = endpoint.source if is_source else endpoint.sink
            assert factory is not None
            return factory
    raise ConfigError(
        f"{without_passwords(place)}: allowed {'to read from' if is_source else 'to write to'}: "
        f"{', '.join(dict.fromkeys(endpoint.syntax for endpoint in known))}",
        option="url",
    )


def takes(place: str, option: str, is_source: bool = False) -> bool:
    """Return whether the sink or source for an endpoint accepts `option`. Raise `ConfigError` if there is none."""
    return topic_of(place) is None and option in _parameters(_factory(place, is_source))


def _parameters(factory: Callable[..., Any]) -> Mapping[str, Parameter]:
    """Return a factory's parameters. Their annotations are strings, because evaluating one may import an extra."""
    return signature(factory, annotation_format=Format.STRING).parameters


def _split_options(
    name: str, factory: Callable[..., Any], defaults: Mapping[str, Any], options: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Split options into those of the source or sink and those of the connector.

    Raise `ConfigError` for an option that belongs to neither.
    """
    parameters = _parameters(factory)
    own_names = [*parameters][1:]  # the first parameter is the endpoint
    for option in options:
        if option not in own_names and option not in Options.__struct_fields__:
            known = [*own_names, *Options.__struct_fields__]
            near = closest(option, known)
            hint = f"did you mean {near!r}?" if near else f"allowed: {', '.join(known)}"
            raise ConfigError(f"connector {name!r}: there is no option {option!r}; {hint}", option=option)
    own = {option: value for option, value in {**defaults, **options}.items() if option in own_names}
    for option, value in own.items():
        is_flag = parameters[option].annotation in ("bool", "bool | None")
        if is_flag and isinstance(value, str):  # "false" is truthy
            if value.lower() not in _BOOLEANS:
                message = f"connector {name!r}: {option}={value!r}; allowed: true, false"
                raise ConfigError(message, option=option, value=value)
            own[option] = _BOOLEANS[value.lower()]
    return own, {option: value for option, value in options.items() if option not in own_names}
