"""Tests for counters, rates and histograms with Kafka's metric names."""

import math
import random
import statistics

import pytest

from streamlog import metrics
from streamlog.errors import ResourceNotFoundError
from streamlog.metrics import (
    RESERVOIR_VALUES_MAX,
    Histogram,
    Metrics,
    MetricsRegistry,
    WindowedRate,
    full_name,
    parse_name,
)
from streamlog.runtime.clock import ManualClock

MESSAGES_IN = "kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec"
TOTAL_TIME = "kafka.network:type=RequestMetrics,name=TotalTimeMs"


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(10_000)


@pytest.fixture
def registry(clock: ManualClock) -> MetricsRegistry:
    return MetricsRegistry(clock)


def report(
    registry: MetricsRegistry, mbean: str, value: float, attribute: str = "Value", **tags: object
) -> None:
    """Register a collector that reports one constant value."""
    name = full_name(mbean, {tag: str(text) for tag, text in tags.items()})
    registry.collect(lambda now_ms: [(name, {attribute: value})])


def test_tags_are_appended_to_the_kafka_metric_name(registry: MetricsRegistry) -> None:
    registry.meter(MESSAGES_IN, topic="orders").count += 3
    metrics = registry.snapshot()
    assert list(metrics) == [MESSAGES_IN + ",topic=orders"]
    assert metrics[MESSAGES_IN + ",topic=orders"]["Count"] == 3


def test_same_name_and_tags_return_the_same_metric(registry: MetricsRegistry) -> None:
    assert registry.meter(MESSAGES_IN, topic="a") is registry.meter(MESSAGES_IN, topic="a")
    assert registry.meter(MESSAGES_IN, topic="a") is not registry.meter(MESSAGES_IN, topic="b")
    with pytest.raises(TypeError, match="is already registered as a Meter"):
        registry.timer(MESSAGES_IN, topic="a")


def test_a_steady_rate_is_seen_by_every_window(registry: MetricsRegistry, clock: ManualClock) -> None:
    meter = registry.meter(MESSAGES_IN)
    for _ in range(120):
        meter.count += 50
        clock.advance(5_000)
        attributes = registry.snapshot()[MESSAGES_IN]
    assert attributes["Count"] == 6_000
    for name in ("MeanRate", "OneMinuteRate", "FiveMinuteRate", "FifteenMinuteRate"):
        assert attributes[name] == pytest.approx(10.0), name


def test_each_rate_decays_with_its_own_window(registry: MetricsRegistry, clock: ManualClock) -> None:
    meter = registry.meter(MESSAGES_IN)
    meter.count += 600
    clock.advance(60_000)
    registry.snapshot()
    for _ in range(12):  # one idle minute
        clock.advance(5_000)
        registry.snapshot()
    attributes = registry.snapshot()[MESSAGES_IN]
    assert attributes["OneMinuteRate"] == pytest.approx(10 * math.exp(-1))
    assert attributes["FiveMinuteRate"] == pytest.approx(10 * math.exp(-1 / 5))
    assert attributes["FifteenMinuteRate"] == pytest.approx(10 * math.exp(-1 / 15))
    assert attributes["MeanRate"] == pytest.approx(5.0)


def test_rate_does_not_depend_on_how_often_it_is_read() -> None:
    readings = []
    for step_ms in (100, 1_000, 20_000):
        clock = ManualClock()
        registry = MetricsRegistry(clock)
        meter = registry.meter(MESSAGES_IN)
        for burst in (40, 0):
            for _ in range(60_000 // step_ms):
                meter.count += burst * step_ms // 100
                clock.advance(step_ms)
                registry.snapshot()
        readings.append(registry.snapshot().value(MESSAGES_IN, "OneMinuteRate"))
    assert readings == pytest.approx([readings[0]] * 3)
    assert readings[0] == pytest.approx(400 * math.exp(-1))


def test_rates_tick_every_five_seconds(registry: MetricsRegistry, clock: ManualClock) -> None:
    registry.meter(MESSAGES_IN).count += 1_000
    rates = []
    for step_ms in 10, 4_989, 1, 4_999, 1:
        clock.advance(step_ms)
        rates.append(registry.snapshot().value(MESSAGES_IN, "OneMinuteRate"))
    assert rates == pytest.approx([0, 0, 200, 200, 200 * math.exp(-5 / 60)])


def test_reading_twice_in_one_millisecond_is_harmless(registry: MetricsRegistry, clock: ManualClock) -> None:
    registry.meter(MESSAGES_IN).count += 1
    assert registry.snapshot()[MESSAGES_IN]["MeanRate"] == 0.0
    clock.advance(1_000)
    assert registry.snapshot() == registry.snapshot()


def test_histogram_reports_summary_statistics() -> None:
    histogram = Histogram()
    values = list(range(1, 100))
    random.Random(1).shuffle(values)
    for value in values:
        histogram.update(value)
    read = histogram.read(0)
    assert (read["Count"], read["Min"], read["Max"], read["Mean"]) == (99, 1, 99, 50)
    assert read["StdDev"] == pytest.approx(statistics.stdev(values))
    assert read["50thPercentile"] == 50 and read["95thPercentile"] == 95 and read["99thPercentile"] == 99
    assert set(read) == {
        *("Count", "Min", "Max", "Mean", "StdDev", "50thPercentile", "75thPercentile", "95thPercentile"),
        *("98thPercentile", "99thPercentile", "999thPercentile"),
    }


def test_percentiles_are_interpolated_like_yammer_metrics() -> None:
    histogram = Histogram()
    for value in (10, 20, 30, 40):
        histogram.update(value)
    read = histogram.read(0)
    assert read["50thPercentile"] == 25  # rank 0.5 * 5 = 2.5
    assert read["75thPercentile"] == 37.5
    assert read["999thPercentile"] == 40


def test_a_histogram_keeps_the_last_values_only() -> None:
    histogram = Histogram()
    for value in range(RESERVOIR_VALUES_MAX + 10):
        histogram.update(value)
    read = histogram.read(0)
    assert read["Count"] == RESERVOIR_VALUES_MAX + 10
    assert (read["Min"], read["Max"]) == (10, RESERVOIR_VALUES_MAX + 9)


def test_empty_histogram_reads_zero_and_one_value_has_zero_deviation() -> None:
    histogram = Histogram()
    assert set(histogram.read(0).values()) == {0.0}
    histogram.update(7)
    read = histogram.read(0)
    assert read["StdDev"] == 0 and read["50thPercentile"] == 7 and read["Min"] == 7


def test_remove_deletes_metrics_that_match_all_tags(registry: MetricsRegistry) -> None:
    for topic in ("orders", "clicks"):
        for partition in (0, 1):
            registry.meter("kafka.log:type=Log,name=Size", topic=topic, partition=partition)
    registry.meter(MESSAGES_IN)
    assert registry.remove(topic="orders", partition=1) == 1
    assert registry.remove(topic="clicks") == 2
    assert list(registry.snapshot()) == ["kafka.log:type=Log,name=Size,topic=orders,partition=0", MESSAGES_IN]
    with pytest.raises(ValueError, match="at least one tag"):
        registry.remove()


def test_value_accepts_tags_in_any_order_and_uses_the_default_attribute(registry: MetricsRegistry) -> None:
    report(registry, "kafka.log:type=Log,name=Size", 77, topic="orders", partition=0)
    registry.timer(TOTAL_TIME, request="Produce").update(4)
    metrics = registry.snapshot()
    assert metrics.value("kafka.log:type=Log,name=Size", partition=0, topic="orders") == 77
    assert metrics.value("kafka.log:name=Size,partition=0,topic=orders,type=Log") == 77
    assert metrics.value(TOTAL_TIME, request="Produce") == 1
    assert metrics.value(TOTAL_TIME, "99thPercentile", request="Produce") == 4


def test_unknown_metric_error_includes_a_suggestion(registry: MetricsRegistry) -> None:
    registry.meter(MESSAGES_IN)
    metrics = registry.snapshot()
    with pytest.raises(ResourceNotFoundError, match=r"did you mean 'kafka\.server:type=BrokerTopicMetrics"):
        metrics.value(MESSAGES_IN.replace("Messages", "Message"))
    with pytest.raises(
        ResourceNotFoundError, match="no attribute Median; available attributes: Count, MeanRate"
    ):
        metrics.value(MESSAGES_IN, "Median")


def test_snapshot_is_a_mapping_that_does_not_change(registry: MetricsRegistry) -> None:
    meter = registry.meter(MESSAGES_IN)
    before = registry.snapshot()
    meter.count += 1
    assert before.value(MESSAGES_IN) == 0 and registry.snapshot().value(MESSAGES_IN) == 1
    assert len(before) == 1 and MESSAGES_IN in before and before.get("nothing") is None
    assert repr(before) == "<Metrics: 1 MBeans>"
    assert set(before | Metrics({"a:type=b": {"Value": 1.0}})) == {MESSAGES_IN, "a:type=b"}


NASTY = ["orders", "a,b=c:d", 'say "hi"', "back\\slash", "star*?", "line\nbreak", "", "ünï", '"', "\\"]


@pytest.mark.parametrize("value", NASTY)
def test_any_tag_value_round_trips_through_the_name(value: str) -> None:
    name = full_name("kafka.server:type=T", {"group": value, "topic": "orders"})
    assert parse_name(name) == ("kafka.server", (("group", value), ("topic", "orders"), ("type", "T")))


def test_prometheus_text(registry: MetricsRegistry, clock: ManualClock) -> None:
    report(registry, "kafka.server:type=X,name=FailedPerSec", 2, "Count", topic="b")
    report(registry, "kafka.log:type=Log,name=Size", 1.5, topic='we"ird\\\n', **{"client-id": "c"})
    report(registry, "kafka.server:type=X,name=FailedPerSec", 1, "Count", topic="a")
    report(registry, "a:type=nan", math.nan)
    report(registry, "a:type=inf", math.inf)
    assert registry.snapshot().prometheus().split("\n") == [
        "# TYPE a_inf_Value gauge",
        "a_inf_Value +Inf",
        "# TYPE a_nan_Value gauge",
        "a_nan_Value NaN",
        "# TYPE kafka_log_Log_Size_Value gauge",
        'kafka_log_Log_Size_Value{client_id="c",topic="we\\"ird\\\\\\n"} 1.5',
        "# TYPE kafka_server_X_FailedPerSec_Count counter",
        'kafka_server_X_FailedPerSec_Count{topic="b"} 2',
        'kafka_server_X_FailedPerSec_Count{topic="a"} 1',
        "",
    ]


def test_an_empty_registry_prints_nothing(registry: MetricsRegistry) -> None:
    assert registry.snapshot().prometheus() == ""


def test_a_timer_is_a_meter_and_a_distribution(registry: MetricsRegistry, clock: ManualClock) -> None:
    timer = registry.timer("kafka.log:type=LogFlushStats,name=LogFlushRateAndTimeMs")
    for ms in (1, 2, 3):
        timer.update(ms)
    clock.advance(1_000)
    read = registry.snapshot()["kafka.log:type=LogFlushStats,name=LogFlushRateAndTimeMs"]
    assert (read["Count"], read["MeanRate"], read["Mean"], read["Max"]) == (3, 3, 2, 3)


def test_windowed_rate_matches_kafka() -> None:
    rate = WindowedRate(0)
    assert rate.read(30, 0) == 1  # the window before the first counts as empty
    assert rate.read(60, 30_000) == 2
    total = 60
    for now_ms in range(31_000, 200_000, 1_000):
        total += 5
        found = rate.read(total, now_ms)
    assert found == pytest.approx(5, rel=0.05)
    for now_ms in range(200_000, 300_000, 1_000):
        found = rate.read(total, now_ms)
    assert found == 0


def test_windowed_rate_after_a_long_pause_averages_over_the_pause() -> None:
    rate = WindowedRate(0)
    rate.read(0, 1_000)
    assert rate.read(3_600, 3_601_000) == pytest.approx(1, rel=0.01)


def test_collectors_are_called_for_each_snapshot_until_unregistered(registry: MetricsRegistry) -> None:
    there = ["a", "b"]

    def collect(now_ms: int) -> list[tuple[str, dict[str, float]]]:
        return [(f"d:type=T,topic={name}", {"Value": 1}) for name in there]

    registry.collect(collect)
    report(registry, "d:type=T", 2, attribute="Other", topic="a")
    assert registry.snapshot()["d:type=T,topic=a"] == {"Other": 2, "Value": 1}
    there.remove("b")
    assert list(registry.snapshot()) == ["d:type=T,topic=a"]
    registry.forget(collect)
    registry.forget(collect)
    assert registry.snapshot()["d:type=T,topic=a"] == {"Other": 2}


def test_next_number_counts_per_name_without_repeats(registry: MetricsRegistry) -> None:
    assert [registry.next_number("producer") for _ in range(3)] == [1, 2, 3]
    assert registry.next_number("consumer") == 1


def test_prometheus_text_handles_unusual_names(registry: MetricsRegistry) -> None:
    """Every tag except `type` and `name` becomes a label, regardless of order and quoting."""
    report(registry, "d:name=N,type=T", 1, z="1", a="2")
    report(registry, "d:type=T,topic=x,name=M", 2, b="3")
    report(registry, 'd:type=T,name="a,b"', 3, client='we"ird,=\\')
    report(registry, "plain", 4)
    report(registry, "plain", 5, tag="t")
    report(registry, "d:type=T,name=Q", 6, client="x,type=U", k="v")
    samples = [line for line in registry.snapshot().prometheus().split("\n") if line and line[0] != "#"]
    assert sorted(samples) == sorted(
        [
            'd_T_N_Value{a="2",z="1"} 1',
            'd_T_M_Value{b="3",topic="x"} 2',
            'd_T_a_b_Value{client="we\\"ird,=\\\\"} 3',
            "plain_Value 4",
            'plain_Value{tag="t"} 5',
            'd_T_Q_Value{client="x,type=U",k="v"} 6',
        ]
    )


def test_prometheus_text_parses_shared_name_parts_once(
    registry: MetricsRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    for partition in range(50):
        for name in ("Size", "Start", "End", "Lag", "Segments"):
            report(registry, f"kafka.log:type=Log,name={name}", 1, topic="t", partition=partition)
    parsed: list[str] = []
    real = metrics.parse_name
    monkeypatch.setattr(metrics, "parse_name", lambda name: parsed.append(name) or real(name))
    assert registry.snapshot().prometheus().count("\n") == 250 + 5
    assert len(parsed) == 50 + 5
