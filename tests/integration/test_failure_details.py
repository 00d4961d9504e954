"""What the log and the dead letter of every runner show about a failure."""

import logging

import pytest

import streamlog
from streamlog import connectors
from streamlog.client.services.letters import EARLIER, ERROR_HEADER
from streamlog.errors import ConnectorError, StreamProcessingError
from streamlog.errors.tracebacks import TRACEBACK_BYTES_MAX
from streamlog.runtime.limited_log import MESSAGES_MAX
from tests.integration import runners
from tests.integration.runners import ALL, BAD, GROUPS, QUEUES, read

every_runner = pytest.mark.parametrize("runner", ALL)


@pytest.fixture
def cluster(tmp_path):
    with streamlog.open(tmp_path, sync="off") as opened:
        runners.fill(opened)
        yield opened


def convert_price(number):
    if number == BAD:
        raise ValueError("no currency")


def details(letter):
    return {
        match[1].removeprefix("exception."): value.decode()
        for name, value in letter.headers
        if (match := ERROR_HEADER.fullmatch(name))
    }


def retrying(runner):
    return {"retries": 2} if runner in (*GROUPS, *QUEUES) else {}


@every_runner
@pytest.mark.parametrize("options", [{"on_error": "skip"}, {"dead_letters": "dead"}], ids=["skip", "letter"])
def test_log_has_the_traceback_and_is_an_error_once_the_record_is_given_up(cluster, runner, options, caplog):
    runner(cluster, convert_price, **options, **retrying(runner))
    logged = [record for record in caplog.records if "no currency" in record.getMessage()]
    retries = retrying(runner).get("retries", 0)
    assert [record.levelno for record in logged] == [logging.WARNING] * retries + [logging.ERROR]
    for record in logged:
        text = logging.Formatter().formatException(record.exc_info)
        assert text.count("in convert_price") == 1, "earlier attempts are not chained to it"


@every_runner
def test_letter_has_the_traceback_the_attempts_and_the_time(cluster, runner):
    clock = cluster._backend.runtime.clock
    before_ms = clock.wall_ms()
    runner(cluster, convert_price, dead_letters="dead", **retrying(runner))
    (about,) = map(details, read(cluster, "dead"))
    assert (
        'in convert_price\n    raise ValueError("no currency")\nValueError: no currency'
        in about["stacktrace"]
    )
    assert int(about["attempts"]) == 1 + retrying(runner).get("retries", 0)
    assert before_ms <= int(about["time"]) <= clock.wall_ms()


@pytest.mark.parametrize("runner", [*GROUPS, *QUEUES])
def test_letter_of_an_on_error_function_has_the_attempts(cluster, runner):
    runner(cluster, convert_price, on_error=connectors.dead_letters(cluster, "dead"), retries=2)
    assert [details(letter)["attempts"] for letter in read(cluster, "dead")] == ["3"]


@every_runner
def test_traceback_is_bounded_and_has_no_passwords(cluster, runner, caplog):
    def connect(number):
        if number == BAD:
            error = OSError("postgresql://shop:geheim@db/orders " + "é" * 50_000)
            for _ in range(30):
                cause, error = error, ValueError("é" * 900)
                error.__cause__ = cause
            raise ValueError("no route to postgresql://shop:geheim@db/orders") from error

    runner(cluster, connect, dead_letters="dead")
    (about,) = map(details, read(cluster, "dead"))
    assert len(about["stacktrace"].encode()) <= TRACEBACK_BYTES_MAX
    assert "ValueError: no route to postgresql://shop:***@db/orders" in about["stacktrace"]
    assert "geheim" not in about["stacktrace"] + caplog.text and "in connect" in caplog.text


@every_runner
def test_resent_letter_that_fails_again_has_the_same_headers(cluster, runner):
    for _ in range(2):
        runner(cluster, convert_price, dead_letters="dead")
        assert connectors.resend(cluster, "dead").topics["in"] >= 1
    first, second = read(cluster, "dead")[:2]  # a persistent query may already have failed a third time
    assert [name for name, _ in first.headers] == [name for name, _ in second.headers]
    assert not [name for record in read(cluster, "in") for name, _ in record.headers if "errors" in name]


def test_forwarded_letters_keep_only_the_previous_traceback(cluster):
    with cluster.producer() as producer:
        for _ in range(4):
            runners.group(cluster, convert_price, dead_letters="dead")
            letter = read(cluster, "dead")[-1]
            producer.send("in", letter.value, headers=letter.headers).result()
    names = [name for name, _ in letter.headers if name.endswith("stacktrace")]
    assert names == [EARLIER + names[1], "__connect.errors.exception.stacktrace"]


@every_runner
@pytest.mark.parametrize("limit", [4_000, None], ids=["topic's limit", "default limit"])
def test_details_never_make_a_letter_too_large(cluster, runner, limit):
    """The other error headers take less than 500 bytes, and the traceback more than 1,000."""
    cluster.create_topic("dead", config={"max.message.bytes": limit} if limit else {})
    with cluster.producer() as producer:
        for free in (600, 900, 1_400):
            producer.send("in", b'{"n":7,"x":"%s"}' % (b"x" * ((limit or 1 << 20) - free)), partition=0)

    def fail(number):
        if number == 7:
            try:
                raise KeyError("k" * 2_000)
            except KeyError as error:
                raise ValueError("no currency") from error

    runner(cluster, fail, dead_letters="dead")
    letters = sorted(read(cluster, "dead"), key=lambda letter: len(letter.value))
    assert [runners.number_of(letter) for letter in letters] == [7, 7, 7]
    assert details(letters[0])["stacktrace"].endswith("ValueError: no currency\n")


@every_runner
def test_log_is_limited_and_has_the_total(cluster, runner, caplog):
    with cluster.producer() as producer:
        producer.send_many("in", [(None, b'{"n":%d}' % BAD)] * 29)
    runner(cluster, convert_price, on_error="skip")
    cluster.close()  # a persistent query runs until then
    *failures, total = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert len(failures) == MESSAGES_MAX and "in the last minute: 30," in total.getMessage()


def test_failing_sink_logs_a_traceback_for_its_first_retry_and_its_failure(cluster, caplog):
    errors = [TypeError("no currency"), OSError(), OSError(), OSError()]

    def write(number):
        raise errors.pop()

    with pytest.raises(ConnectorError):
        runners.sink(cluster, write)
    logged = [(record.levelname, record.exc_info and record.exc_info[0]) for record in caplog.records]
    assert logged == [("WARNING", OSError), ("WARNING", None), ("WARNING", None), ("ERROR", TypeError)]


def test_letter_of_a_sink_counts_its_failed_calls(cluster):
    errors = [ValueError(), OSError(), OSError()]

    def write(number):
        if number == BAD:
            raise errors.pop()

    runners.sink(cluster, write, dead_letters="dead")
    assert [details(letter)["attempts"] for letter in read(cluster, "dead")] == ["3"]


def test_query_that_fails_in_the_background_logs_its_traceback(cluster, caplog):
    cluster.sql.function(convert_price, returns="INT")
    cluster.sql("CREATE STREAM numbers (n INT) WITH (kafka_topic='in')")
    cluster.sql("CREATE STREAM g AS SELECT convert_price(n) AS n FROM numbers")
    with pytest.raises(StreamProcessingError):
        cluster.sql.run()
    assert "query g has failed" in caplog.text and "in convert_price" in caplog.text
