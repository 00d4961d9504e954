"""Named warnings are logged once, counted, and silenced by name."""

import logging
import threading

import pytest

import streamlog
from streamlog import pitfalls
from streamlog.pitfalls.catalogue import PITFALLS, Pitfall

NAME = "records-lost"


@pytest.fixture(autouse=True)
def declared(monkeypatch):
    monkeypatch.setitem(PITFALLS, NAME, Pitfall(NAME, "Records are lost.", "Keep them."))


def lose(count=1, topic="orders"):
    pitfalls.warn(NAME, f"topic {topic!r}", f"{count} records were lost", count=count)


def test_message_has_subject_event_remedy_and_name(caplog):
    lose(3)
    assert caplog.record_tuples == [
        (
            "streamlog.pitfalls",
            logging.WARNING,
            "topic 'orders': 3 records were lost. Keep them [records-lost]",
        )
    ]


def test_warning_is_logged_once_per_subject(caplog):
    lose(), lose(), lose(topic="payments")
    assert [message.partition(":")[0] for message in caplog.messages] == [
        "topic 'orders'",
        "topic 'payments'",
    ]


def test_closing_a_cluster_logs_only_totals_that_have_grown(caplog):
    with streamlog.open(":memory:"):
        lose(3), lose(2161), lose(topic="payments")
    streamlog.open(":memory:").close()
    assert caplog.messages[2:] == [
        "topic 'orders': this warning has affected 2,164 records in total [records-lost]"
    ]


def test_threads_log_one_message_and_an_exact_total(caplog):
    threads = [threading.Thread(target=lambda: [lose() for _ in range(500)]) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    pitfalls.log_totals()
    assert len(caplog.messages) == 2 and "2,000 records" in caplog.messages[1]


def test_number_of_subjects_is_bounded(caplog):
    for number in range(pitfalls.SUBJECTS_MAX + 50):
        lose(topic=f"topic-{number}")
    pitfalls.log_totals()
    assert len(caplog.messages) == pitfalls.SUBJECTS_MAX + 2
    assert caplog.messages[-1].startswith("other subjects: this warning has affected 50 records")


@pytest.mark.parametrize("options", [{}, {"shared": True}, {"mode": "r"}], ids=str)
@pytest.mark.parametrize("names", [[NAME], NAME])
def test_warning_is_ignored_while_the_cluster_is_open(tmp_path, caplog, options, names):
    streamlog.open(tmp_path).close()
    with streamlog.connect(str(tmp_path), ignore_warnings=names, **options):
        lose(5)
    assert caplog.messages == []
    lose(2)
    assert caplog.messages == ["topic 'orders': 2 records were lost. Keep them [records-lost]"]


def test_unknown_name_is_logged_and_the_others_are_ignored(tmp_path, caplog):
    with streamlog.open(tmp_path, ignore_warnings=["record-lost", "records-lost", "zzz"]):
        lose(5)
    assert caplog.messages == [
        "ignore_warnings: no warning is named 'record-lost'; did you mean 'records-lost'?",
        "ignore_warnings: no warning is named 'zzz'; remove it",
    ]
