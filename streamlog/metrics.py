"""Low-overhead metrics under Kafka's MBean names.

`Cluster.metrics` returns a `Metrics` snapshot. The other classes are used to record the metrics:

```text
hot path          registry: full MBean name -> metric                        reader
meter.count += n  "kafka.server:type=...,name=...,topic=orders" -> meter     snapshot() -> Metrics
```

1. An update is one integer addition or one append, with no lock, clock or string operation. Only the owner of
   a counter updates it (a broker, while holding its lock), so no update is lost.
2. Derived values, such as rates and percentiles, are computed when they are read.
3. A metric's full name is its MBean name followed by its tags. `Metrics.value` ignores the order of the tags.
4. Memory use is bounded. A histogram keeps its last 1024 values, and `remove(topic=...)` drops the metrics of
   a deleted topic.
5. Objects that can be numerous, such as partitions and clients, are not registered individually. Collectors
   report them when a snapshot is taken.

Rates are exponentially weighted moving averages, as in Yammer Metrics, the library that Kafka uses. They change
at a tick every 5 seconds, and are 0 before the first. No thread runs the ticks: a read runs those that are due, and
spreads the events evenly over them. A histogram's `Count` covers its whole lifetime, and its other attributes cover the
last 1024 values.

The implementation follows Yammer Metrics 2.2 (EWMA, percentiles), JMX's ObjectName.quote and the Prometheus
text format. JMX itself and Prometheus histograms are not implemented. Percentiles are exported as gauges, as
the JMX exporter does.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from streamlog.errors import ResourceNotFoundError
from streamlog.errors.wording import closest
from streamlog.runtime.activity import EventLog, ProducerCounts
from streamlog.runtime.clock import Clock

RESERVOIR_VALUES_MAX = 1_024
TICK_MS = 5_000
RATE_WINDOW_MS = 30_000
RATE_STEP_MS = 1_000

_RATES = {"OneMinuteRate": 60_000, "FiveMinuteRate": 300_000, "FifteenMinuteRate": 900_000}
_PERCENTILES = {
    "50thPercentile": 0.5,
    "75thPercentile": 0.75,
    "95thPercentile": 0.95,
    "98thPercentile": 0.98,
    "99thPercentile": 0.99,
    "999thPercentile": 0.999,
}
_DEFAULT_ATTRIBUTES = ("Value", "Count")
_PLAIN = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-%. /@")


class Meter:
    """A counter that its owner increments with `meter.count += n`. Rates per second are computed when it is read."""

    __slots__ = ("_last_count", "_last_ms", "_rates", "_start_ms", "count")

    def __init__(self, now_ms: int) -> None:
        self.count = 0
        self._start_ms = now_ms
        self._last_ms = now_ms
        self._last_count = 0
        self._rates: dict[str, float] | None = None

    def read(self, now_ms: int) -> dict[str, float]:
        """Run the ticks up to the monotonic time `now_ms`, and return the rates with the count."""
        count = self.count
        elapsed_ms = (now_ms - self._last_ms) // TICK_MS * TICK_MS
        if elapsed_ms > 0:
            recent = (count - self._last_count) * 1_000 / elapsed_ms
            before = self._rates
            self._rates = {
                name: recent
                if before is None
                else before[name] + (recent - before[name]) * -math.expm1(-elapsed_ms / window_ms)
                for name, window_ms in _RATES.items()
            }
            self._last_ms, self._last_count = self._last_ms + elapsed_ms, count
        life_ms = now_ms - self._start_ms
        rates = self._rates or dict.fromkeys(_RATES, 0.0)
        return {"Count": count, "MeanRate": count * 1_000 / life_ms if life_ms > 0 else 0.0, **rates}


class Histogram:
    """The distribution of the last 1024 values. Several threads may update it."""

    __slots__ = ("_ring", "count")

    def __init__(self) -> None:
        self.count = 0
        self._ring: deque[float] = deque(maxlen=RESERVOIR_VALUES_MAX)

    def update(self, value: float) -> None:
        """Add a value, dropping the oldest if there are already 1024."""
        self._ring.append(value)
        self.count += 1

    def read(self, now_ms: int) -> dict[str, float]:
        """Return the count, statistics and percentiles. As in Kafka, all are 0 until a value is added."""
        values = sorted(self._ring)
        if not values:
            return dict.fromkeys(("Count", "Min", "Max", "Mean", "StdDev", *_PERCENTILES), 0.0)
        mean = math.fsum(values) / len(values)
        spread = math.fsum((value - mean) ** 2 for value in values)
        return {
            "Count": self.count,
            "Min": values[0],
            "Max": values[-1],
            "Mean": mean,
            "StdDev": math.sqrt(spread / (len(values) - 1)) if len(values) > 1 else 0.0,
            **{name: _percentile(values, share) for name, share in _PERCENTILES.items()},
        }


class Timer(Meter):
    """A meter that also records the distribution of the events' durations."""

    __slots__ = ("_times",)

    def __init__(self, now_ms: int) -> None:
        super().__init__(now_ms)
        self._times = Histogram()

    def update(self, ms: float) -> None:
        """Record one event that took `ms` milliseconds."""
        self.count += 1
        self._times.update(ms)

    def read(self, now_ms: int) -> dict[str, float]:
        """Return the count, the rates and the statistics of the durations."""
        return {**self._times.read(now_ms), **super().read(now_ms)}


class WindowedRate:
    """A rate per second over the last one or two 30-second windows, as Kafka's clients compute it.

    If reads are more than 30 seconds apart, the window is the interval between the last two. Kafka assumes
    an empty window before the first one, which lowers the rate during the first 30 seconds. With
    `is_padded=False`, that rate covers only the time that has passed.
    """

    __slots__ = ("_history", "_is_padded")

    def __init__(self, now_ms: int, *, is_padded: bool = True) -> None:
        self._is_padded = is_padded
        self._history: deque[tuple[int, float]] = deque([(now_ms, 0)])

    def read(self, total: float, now_ms: int) -> float:
        """Return the rate at `now_ms`, given the current value of a total that never decreases."""
        history = self._history
        while len(history) > 1 and history[1][0] <= now_ms - RATE_WINDOW_MS:
            history.popleft()
        start_ms, before = history[0]
        if now_ms - history[-1][0] >= RATE_STEP_MS:
            history.append((now_ms, total))
        elapsed_ms = now_ms - start_ms
        if self._is_padded and elapsed_ms < RATE_WINDOW_MS:
            elapsed_ms += RATE_WINDOW_MS
        return (total - before) * 1_000 / max(1, elapsed_ms)


type Reading = tuple[str, "dict[str, float]"]
"""A full MBean name and its attributes."""

type Collector = Callable[[int], Iterable[Reading]]
"""A function that reports unregistered metrics. Each snapshot calls it with the monotonic time in ms."""


class MetricsRegistry:
    """A set of metrics. Requesting an existing meter or timer returns the same object."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        # full MBean name -> (tags, metric)
        self._metrics: dict[str, tuple[dict[str, str], Meter]] = {}
        self._collectors: dict[Collector, None] = {}
        self._numbers: dict[str, int] = {}
        self.events = EventLog(clock)
        self.produced = ProducerCounts()

    def meter(self, mbean: str, /, **tags: object) -> Meter:
        """Return the meter with this MBean name and these tags, creating it if necessary."""
        return self._add(mbean, tags, Meter(self._clock.monotonic_ms()))

    def timer(self, mbean: str, /, **tags: object) -> Timer:
        """Return the timer with this MBean name and these tags, creating it if necessary."""
        return self._add(mbean, tags, Timer(self._clock.monotonic_ms()))

    def collect(self, collector: Collector) -> None:
        """Register a collector, which is called at each snapshot and must not make broker requests.

        A metric disappears as soon as the collector stops reporting it.
        """
        self._collectors[collector] = None

    def forget(self, collector: Collector) -> None:
        """Unregister a collector. This method is idempotent."""
        self._collectors.pop(collector, None)

    def branch(self) -> MetricsRegistry:
        """Return an empty registry that has the same events, producer counts and client numbers."""
        branch = MetricsRegistry(self._clock)
        branch.events, branch.produced, branch._numbers = self.events, self.produced, self._numbers
        return branch

    def readings(self, now_ms: int) -> Iterable[Reading]:
        """Return the current values. Pass this method to `collect` to include them in another registry."""
        return self.snapshot().items()

    def next_number(self, kind: str) -> int:
        """Return the next sequence number for naming a client of this kind, starting at 1."""
        number = self._numbers[kind] = self._numbers.get(kind, 0) + 1
        return number

    def remove(self, **tags: object) -> int:
        """Remove every metric that has all the given tags, and return the number removed."""
        if not tags:
            raise ValueError("remove() requires at least one tag, such as remove(topic='orders')")
        wanted = {name: str(value) for name, value in tags.items()}.items()
        matching = [key for key, (have, _) in self._metrics.copy().items() if wanted <= have.items()]
        for key in matching:
            self._metrics.pop(key, None)
        return len(matching)

    def snapshot(self) -> Metrics:
        """Return the current values of all metrics."""
        now_ms = self._clock.monotonic_ms()
        values = {name: metric.read(now_ms) for name, (_, metric) in self._metrics.copy().items()}
        for collector in list(self._collectors):
            for name, attributes in collector(now_ms):
                values.setdefault(name, {}).update(attributes)
        return Metrics(values)

    def _add[Metric: (Meter, Timer)](self, mbean: str, tags: Mapping[str, object], metric: Metric) -> Metric:
        texts = {name: str(value) for name, value in tags.items()}
        name = full_name(mbean, texts)
        _, present = self._metrics.setdefault(name, (texts, metric))
        if type(present) is not type(metric):
            raise TypeError(
                f"{name} is already registered as a {type(present).__name__}, not a {type(metric).__name__}"
            )
        return present


class Metrics(Mapping[str, "dict[str, float]"]):
    """A snapshot of metrics, as a read-only mapping from full MBean name to a dictionary of attributes.

    Example:
        ```python
        metrics = cluster.metrics()
        metrics.value("kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec", topic="orders")
        ```
    """

    __slots__ = ("_by_properties", "_values")

    def __init__(self, values: Mapping[str, dict[str, float]]) -> None:
        self._values = dict(values)
        self._by_properties: dict[object, str] | None = None

    def __getitem__(self, mbean: str) -> dict[str, float]:
        return self._values[mbean]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __repr__(self) -> str:
        return f"<Metrics: {len(self)} MBeans>"

    def __or__(self, other: Metrics) -> Metrics:
        """Merge two snapshots. If both contain an MBean, the right operand's is used."""
        return Metrics({**self._values, **other._values})

    def value(self, mbean: str, attribute: str | None = None, /, **tags: object) -> float:
        """Return one attribute of one metric.

        Args:
            mbean: The MBean name. It may include tags, in any order.
            attribute: The attribute name, such as `"OneMinuteRate"`. Defaults to `"Value"` if the metric has
                it, and otherwise to `"Count"`.
            **tags: Tags to add to the name, such as `topic="orders"`.

        Returns:
            The value.

        Raises:
            ResourceNotFoundError: The metric or the attribute does not exist.
        """
        wanted = full_name(mbean, {name: str(value) for name, value in tags.items()})
        name = wanted if wanted in self._values else self._find(wanted)
        if name is None:
            near = closest(wanted, self._values)
            hint = f"; did you mean {near!r}?" if near else ""
            raise ResourceNotFoundError(
                f"no metric {wanted!r} among the {len(self)} in this snapshot{hint}",
                mbean=wanted,
                suggestion=near,
            )
        attributes = self._values[name]
        for candidate in (attribute,) if attribute is not None else _DEFAULT_ATTRIBUTES:
            if candidate in attributes:
                return attributes[candidate]
        raise ResourceNotFoundError(
            f"{name} has no attribute {attribute or 'Value or Count'}; available attributes: {', '.join(attributes)}",
            mbean=name,
        )

    def _find(self, wanted: str) -> str | None:
        """Find the MBean that has the same name and tags in any order."""
        if self._by_properties is None:
            self._by_properties = {parse_name(name): name for name in self._values}
        return self._by_properties.get(parse_name(wanted))

    def prometheus(self) -> str:
        """Format the snapshot in the Prometheus text format, version 0.0.4.

        An MBean's domain, `type`, `name` and attribute form the metric name. Its other tags become labels.

        Returns:
            The text to serve to Prometheus.
        """
        families: dict[str, list[str]] = {}
        counters: set[str] = set()
        # The same names and tags recur for every partition, so cache their converted forms.
        names: dict[tuple[str, str, str, str], str] = {}
        heads: dict[str, tuple[str, str, str] | None] = {}
        tails: dict[str, str | None] = {}
        for mbean, attributes in self._values.items():
            cut = mbean.find(",", mbean.find(",") + 1)
            head, tail = (mbean[:cut], mbean[cut + 1 :]) if cut > 0 else (mbean, "")
            if head not in heads:
                heads[head] = _plain_head(head)
            if tail not in tails:
                tails[tail] = _plain_labels(tail)
            known, suffix = heads[head], tails[tail]
            if known is None or suffix is None:
                domain, properties = parse_name(mbean)
                tags = dict(properties)
                known = domain, tags.pop("type", ""), tags.pop("name", "")
                suffix = _labels(tags)
            domain, kind, name = known
            for attribute, number in attributes.items():
                parts = (domain, kind, name, attribute)
                family = names.get(parts)
                if family is None:
                    family = names[parts] = _prometheus_name("_".join(filter(None, parts)))
                    families.setdefault(family, [])
                    if attribute == "Count":
                        counters.add(family)
                text = repr(number) if type(number) is int else _prometheus_number(number)
                families[family].append(f"{family}{suffix}{text}\n")
        lines = []
        for family in sorted(families):
            lines.append(f"# TYPE {family} {'counter' if family in counters else 'gauge'}\n")
            lines.extend(families[family])
        return "".join(lines)


def full_name(mbean: str, tags: Mapping[str, str]) -> str:
    """Append tags to an MBean name, quoting values as JMX requires."""
    if not tags:
        return mbean
    pairs = ",".join(f"{name}={_quote(value)}" for name, value in tags.items())
    return f"{mbean}{',' if ':' in mbean else ':'}{pairs}"


def parse_name(name: str) -> tuple[str, tuple[tuple[str, str], ...]]:
    """Split an MBean name into its domain and sorted properties. This is the inverse of `full_name`."""
    domain, _, rest = name.partition(":")
    properties: list[tuple[str, str]] = []
    position = 0
    while position < len(rest):
        equals = rest.find("=", position)
        if equals < 0:
            break
        key, position = rest[position:equals], equals + 1
        if rest[position : position + 1] == '"':
            value, position = _unquote(rest, position + 1)
        else:
            end = rest.find(",", position)
            end = len(rest) if end < 0 else end
            value, position = rest[position:end], end
        properties.append((key, value))
        position += 1  # skip the comma
    return domain, tuple(sorted(properties))


def _quote(value: str) -> str:
    if value and _PLAIN.issuperset(value):
        return value
    for plain, escaped in (("\\", "\\\\"), ('"', '\\"'), ("*", "\\*"), ("?", "\\?"), ("\n", "\\n")):
        value = value.replace(plain, escaped)
    return f'"{value}"'


def _unquote(text: str, position: int) -> tuple[str, int]:
    """Parse the quoted value at `position`, and return it with the position after the closing quote."""
    characters = []
    while position < len(text) and text[position] != '"':
        if text[position] == "\\" and position + 1 < len(text):
            position += 1
            characters.append("\n" if text[position] == "n" else text[position])
        else:
            characters.append(text[position])
        position += 1
    return "".join(characters), position + 1


def mean_of(values: Sequence[float]) -> float:
    """Return the average, or 0 if there are no values, as in Kafka."""
    return sum(values) / len(values) if values else 0.0


def _percentile(values: list[float], share: float) -> float:
    """Interpolate linearly at rank share * (n + 1), like Yammer's Snapshot.getValue."""
    rank = share * (len(values) + 1)
    if rank < 1:
        return values[0]
    if rank >= len(values):
        return values[-1]
    lower = values[int(rank) - 1]
    return lower + (rank - int(rank)) * (values[int(rank)] - lower)


def _plain_head(head: str) -> tuple[str, str, str] | None:
    """Split the start of an MBean name into its domain, type and name.

    Return None if `head` has any other property or a quoted value.
    """
    domain, properties = parse_name(head)
    if '"' in head or [key for key, _ in properties] != ["name", "type"]:
        return None
    return domain, properties[1][1], properties[0][1]


def _plain_labels(tail: str) -> str | None:
    """Convert the tags that follow an MBean's type and name to Prometheus labels.

    This is a fast path. It returns None if the caller must parse the full name instead.
    """
    properties = dict(parse_name(f":{tail}")[1])
    return None if "type" in properties or "name" in properties else _labels(properties)


def _labels(tags: Mapping[str, str]) -> str:
    labels = ",".join(f'{_prometheus_name(key)}="{_escape(value)}"' for key, value in tags.items())
    return f"{{{labels}}} " if labels else " "


def _prometheus_name(name: str) -> str:
    clean = "".join(letter if letter.isascii() and letter.isalnum() else "_" for letter in name)
    return f"_{clean}" if clean[:1].isdigit() else clean


def _prometheus_number(number: float) -> str:
    if isinstance(number, float):
        if math.isnan(number):
            return "NaN"
        if math.isinf(number):
            return "+Inf" if number > 0 else "-Inf"
    return repr(int(number)) if isinstance(number, int) else repr(number)


def _escape(value: str) -> str:
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
