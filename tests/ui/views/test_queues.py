"""The console's page of job queues."""

from functools import partial

import pytest

import streamlog
from streamlog import connectors
from tests.support.busy_queue import COUNTS, busy_queue
from tests.ui.consoles import MARKUP, client_of


def test_queues_and_their_dead_letter_topics_appear() -> None:
    with streamlog.open(":memory:", sync="off") as cluster, busy_queue(cluster, MARKUP):
        cluster.share_group("printers", "emails", dead_letters="unprinted")
        with client_of(cluster) as console:
            assert COUNTS.items() <= console.json("/queues")["queues"][0].items()
            assert "<img" not in console.page("/queues", "/letters?topic=emails.dead")
            assert console.json("/letters")["topics"] == {"emails.dead": 2, "unprinted": 0}
            [found] = console.json("/jump?q=printers")["results"]
            assert [queue["waiting"] for queue in console.json(found["url"])["queues"]] == [12]


def test_jobs_without_a_worker_are_a_problem() -> None:
    with streamlog.open(":memory:", sync="off") as cluster:
        with busy_queue(cluster), client_of(cluster) as console:
            assert [problem["headline"] for problem in console.json("/")["problems"]] == [
                "Queue mailers has 2 failed jobs"
            ]
        with client_of(cluster) as console:
            assert console.json("/")["problems"][0]["headline"] == "Queue mailers has no worker"
            flow = console.json("/flow")
            assert (flow["selected"]["node"]["id"], flow["selected"]["outputs"]) == (
                "queue:mailers",
                ["emails.dead"],
            )
            assert "Show jobs" in console.page("/flow") and "Queues, by oldest job" in console.page("/")


def test_retry_cancel_and_purge() -> None:
    with (
        streamlog.open(":memory:", sync="off") as cluster,
        busy_queue(cluster),
        client_of(cluster, allow_changes=True) as console,
    ):
        cluster.share_group("mailers", "emails").schedule("emails", MARKUP.encode(), id=MARKUP, every="1m")
        assert "<img" not in console.page("/queue?name=mailers")
        first, second = console.json("/queue?name=mailers")["failed"]
        page = console.page("/queue?name=mailers")
        listed = console.json("/queue?name=mailers")["jobs"]
        assert [len(listed[state]) for state in ("running", "waiting", "delayed")] == [4, 5, 4]
        assert all(job["name"] in page for job in (first, *listed["running"], *listed["waiting"]))
        console.post("/queue/retry", name="mailers", job=first["name"])
        console.post("/queue/cancel", name="mailers", job=MARKUP)
        console.post("/queue/cancel", 400, name="mailers", job=MARKUP)
        console.post("/queue/purge", 400, name="mailers", confirm="no")
        shown = console.json("/queue?name=mailers")
        assert (shown["failed"], len(shown["scheduled"]), shown["queue"]["waiting"]) == ([second], 2, 6)
        for kind in ("waiting", "scheduled", "failed"):
            console.post("/queue/purge", name="mailers", kind=kind, confirm="mailers")
        queue = console.json("/queue?name=mailers")["queue"]
        assert [queue[name] for name in ("waiting", "running", "delayed", "failed")] == [0, 4, 0, 0]


def test_every_listed_job_opens_in_full(cluster) -> None:
    with busy_queue(cluster), client_of(cluster) as console:
        long_value = b"x" * 30_000
        cluster.share_group("mailers", "emails").schedule("emails", long_value, id=MARKUP, delay="2h")
        shown = console.json("/queue?name=mailers")
        jobs = [
            *shown["failed"],
            *shown["scheduled"],
            *(job for own in shown["jobs"].values() for job in own),
        ]
        assert len(jobs) == 18
        for job in jobs:
            assert "<img" not in console.page(job["url"], f'class="wrap">{job["value"][:100]}')
        assert console.http.get(shown["scheduled"][-1]["url"] + "&part=value").data == long_value


def test_queues_that_share_dead_letters_are_kept_apart(cluster) -> None:
    emails = cluster.declare_topic("emails", value=str, partitions=2)
    queues = [cluster.share_group(name, [emails], dead_letters="dead") for name in ("mailers", "printers")]
    for number in range(120):
        emails.write(f"mail {number}")

    def reject(job):
        raise streamlog.Reject("no paper")

    for queue in queues:
        queue.run(reject, stop_at_end=True)
    with client_of(cluster, allow_changes=True) as console:
        pages = [console.json(f"/queue?name=mailers&failed={number}") for number in (1, 2, 9)]
        assert [page["has_more_failed"] for page in pages] == [True, True, False]
        listed = [job["name"] for page in pages for job in page["failed"]]
        assert listed == [job.name for job in queues[0].failed()]

        assert "/letters?topic=dead&amp;queue=mailers" in console.page("/queue?name=mailers")
        assert 'action="/queue/retry"' in console.page("/letters?topic=dead&queue=mailers")
        [group] = console.json("/letters?topic=dead&queue=mailers")["groups"]
        assert (group["reader"], group["count"]) == ("mailers", 120)
        console.post("/letters/resend", topic="dead", group=group["id"])
        assert [queue.status().failed for queue in queues] == [0, 120]

        readers = console.json("/topics/emails/readers")["queues"]
        assert [reader["queue"] for reader in readers] == ["mailers", "printers"]
        assert "/queue?name=printers" in console.page("/topics/emails/readers")


def reject_negative(job):
    if job.value < 0:
        raise streamlog.Reject("negative")


def queue_of_amounts(cluster):
    amounts = cluster.declare_topic("amounts", key=str, value=int, partitions=2)
    return amounts, cluster.share_group("billing", [amounts], dead_letters="dead")


def test_failed_jobs_are_listed_without_a_new_sample(cluster) -> None:
    amounts, queue = queue_of_amounts(cluster)
    with client_of(cluster) as console:
        console.sample()
        console.site.sampler.queues.stop(10_000)
        amounts.write(-1)
        queue.run(reject_negative, stop_at_end=True)
        shown = console.json("/queue?name=billing")
    assert shown["queue"]["failed"] == len(shown["failed"]) == 1


def test_opened_failed_job_can_be_retried_and_is_confirmed_once(cluster) -> None:
    amounts, queue = queue_of_amounts(cluster)
    amounts.write(-1)
    queue.run(reject_negative, stop_at_end=True)
    with client_of(cluster, allow_changes=True) as console:
        [job] = console.json("/queue?name=billing")["failed"]
        page = console.page(job["url"])
        assert all(text in page for text in (job["name"], 'href="/queue?name=billing"', ">Retry<"))
        location = console.post("/queue/retry", name="billing", job=job["job"], back=job["url"]).location
        assert ["Enqueued job" in console.page(location) for _ in range(2)] == [True, False]
        assert ">Retry<" not in console.page(job["url"])


@pytest.mark.parametrize("is_queue", [True, False])
def test_edit_and_send_replaces_a_failure(cluster, is_queue) -> None:
    amounts, queue = queue_of_amounts(cluster)
    others = cluster.share_group("audit", [amounts])
    amounts.write(-1, key="ann", headers={"trace": b"7"})
    if is_queue:
        run = partial(queue.run, stop_at_end=True)
    else:
        run = partial(cluster.consumer_group("sums", [amounts]).run, stop_at_end=True, dead_letters="dead")
    run(reject_negative)
    with client_of(cluster, allow_changes=True) as console:
        [letter] = cluster.topic("dead").read()
        position = f"{letter.partition}@{letter.offset}"
        form = console.json(f"/topics/dead/produce?record={position}")["form"]
        assert form["headers"] == "trace=7"
        assert f'name="letter" value="{position}"' in console.page(f"/topics/dead/produce?record={position}")
        fields = {"letter": position, "key": "ann", "key_format": "text", "headers": form["headers"]}
        console.post("/topics/dead/produce", 400, value="one", value_format="text", **fields)
        console.post("/topics/dead/produce", value="1", value_format="text", **fields)
        console.post("/topics/dead/produce", 400, value="2", value_format="text", **fields)
    handled, audited = [], []
    run(lambda job: handled.append((job.key, job.value, dict(job.headers)["trace"])))
    others.run(lambda job: audited.append(job.value), stop_at_end=True)
    assert (handled, audited) == ([("ann", 1, b"7")], [-1])
    assert not list(connectors.pending_letters(cluster, "dead"))
