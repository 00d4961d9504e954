"""The console's buttons and lists of jobs in headless Chromium, 1280 pixels wide."""

import threading
from contextlib import contextmanager
from itertools import count
from uuid import UUID

import pytest

import streamlog
from tests.ui.browsers import browser as browser
from tests.ui.browsers import expect
from tests.ui.browsers import open_page as open_page

pytestmark = pytest.mark.browser
GAPS_MS = [50, 150, 400]
ERROR = "the mail server has refused the message, because the mailbox of its recipient is full"
IS_IN_VIEW = """(element) => {
  const box = element.getBoundingClientRect(), card = element.closest(".card").getBoundingClientRect();
  return box.width > 20 && box.right <= Math.min(card.right, innerWidth) && element.scrollWidth <= box.width + 1;
}"""
PLACES = """() => [...document.querySelectorAll("main a, main button, main summary")]
  .filter((target) => target.checkVisibility())
  .map((target) => [target.closest("[id]").id, target.getBoundingClientRect()])
  .map(([id, { x, y }]) => [id, Math.round(x), Math.round(y)].join())"""


def queue_with_jobs(cluster, failed=3):
    emails = cluster.declare_topic("emails", key=UUID, value="json", partitions=2)
    queue = cluster.share_group("mailers", [emails], dead_letters="dead")
    for number in range(failed):
        emails.write({"text": "word " * 60}, key=UUID(int=number))

    def reject(job):
        raise streamlog.Reject(ERROR)

    queue.run(reject, stop_at_end=True)
    for number in range(8):
        queue.schedule(
            emails,
            {"text": "word " * 60 + "last"},
            key=UUID(int=number),
            id=f"reminder-{number}",
            delay=f"{number + 1}h",
        )
    return queue


def click_twice(page, selector, gap_ms):
    """Click twice at one point. The events carry their own times, so a busy machine cannot stretch the gap."""
    button = page.locator(selector).first
    button.scroll_into_view_if_needed()
    box = button.bounding_box()
    point = {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2}
    session, posts = page.context.new_cdp_session(page), []
    page.on("request", lambda request: request.method == "POST" and posts.append(request.url))
    start = page.evaluate("Date.now()") / 1000
    for time in (start, start + gap_ms / 1000):
        for kind in ("mousePressed", "mouseReleased"):
            event = {"type": kind, "button": "left", "clickCount": 1, "timestamp": time, **point}
            session.send("Input.dispatchMouseEvent", event)
        expect(
            page.locator("#toast")
        ).to_be_visible()  # the worst case: the page has changed between the clicks
    page.evaluate("fetch('/topics.json').then((response) => response.status)")  # follows any second POST
    return posts


@pytest.mark.parametrize("gap_ms", GAPS_MS)
def test_double_click_cancels_one_job(open_page, cluster, gap_ms):
    queue = queue_with_jobs(cluster)
    page = open_page(cluster, "/queue?name=mailers", allow_changes=True)
    assert len(click_twice(page, "#scheduled-reminder-3 button", gap_ms)) == 1
    expect(page.locator("#toast")).to_have_text("Cancelled job reminder-3.")
    assert [job.id for job in queue.scheduled()] == [
        f"reminder-{number}" for number in range(8) if number != 3
    ]
    page.locator("#scheduled button").last.click()
    expect(page.locator("#toast")).to_have_text("Cancelled job reminder-7.")
    page.close()


@pytest.mark.parametrize("gap_ms", GAPS_MS)
def test_double_click_retries_one_job(open_page, cluster, gap_ms):
    queue = queue_with_jobs(cluster)
    first, *others = [job.name for job in queue.failed()]
    page = open_page(cluster, "/queue?name=mailers", allow_changes=True)
    assert len(click_twice(page, "#failed tbody button", gap_ms)) == 1
    expect(page.locator("#toast")).to_have_text(f"Enqueued job {first} again.")
    assert [job.name for job in queue.failed()] == others
    page.close()


@pytest.mark.parametrize("gap_ms", GAPS_MS)
def test_double_click_leaves_a_broker_crashed(open_page, gap_ms):
    with streamlog.open(":memory:", brokers=3) as cluster:
        page = open_page(cluster, "/brokers", allow_faults=True)
        assert len(click_twice(page, "#broker-1 button[value=crash]", gap_ms)) == 1
        expect(page.locator("#toast")).to_have_text("Crashed broker 1.")
        expect(page.locator("#fault-lines")).to_have_text("cluster.brokers[1].crash()")
        page.close()


def test_failed_jobs_show_their_errors_and_buttons_on_every_page(open_page, cluster):
    queue_with_jobs(cluster, failed=52)
    page = open_page(cluster, "/queue?name=mailers", allow_changes=True)
    for selector in ("#failed td.failure", "#failed tbody button", "#scheduled button"):
        assert page.locator(selector).first.evaluate(IS_IN_VIEW), selector
    expect(page.locator("#failed td.failure").first).to_contain_text(ERROR)
    page.locator("#failed-next").click()
    expect(page.locator("#failed tbody tr")).to_have_count(2)
    page.locator("#failed tbody button").last.click()
    expect(page.locator("#failed tbody tr")).to_have_count(1)
    page.locator("#scheduled-reminder-1 a").first.click()
    expect(page.locator("#record-value")).to_contain_text("word last")
    page.close()


@contextmanager
def busy(cluster, queue):
    """Keep four workers busy while new jobs arrive. A job whose key is a multiple of five is delayed."""
    emails, stopping = cluster.declare_topic("emails", key=UUID, value="json"), threading.Event()

    def work(job):
        stopping.wait(0.3)
        if job.key.int % 5 == 0:
            raise streamlog.Retry(after=2)

    def enqueue():
        for number in count(1_000):
            emails.write({"text": "word " * (number % 9)}, key=UUID(int=number))
            if stopping.wait(0.06):
                return

    threads = [threading.Thread(target=call) for call in (enqueue, lambda: queue.run(work, workers=4))]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stopping.set()
        while threads[1].is_alive():
            queue.stop()
            threads[1].join(0.1)
        threads[0].join()


def wait_for_update(page):
    """Wait for two polls, since the second starts only after the first has been applied."""
    for _ in range(2):
        page.wait_for_event("request", lambda request: request.headers.get("x-console") == "poll")


def test_retry_hits_the_job_that_was_aimed_at_in_a_busy_queue(open_page, cluster):
    queue = queue_with_jobs(cluster, failed=120)
    names = [job.name for job in queue.failed()]
    with busy(cluster, queue):
        page = open_page(cluster, "/queue?name=mailers", allow_changes=True)
        sampler = page.site.sampler
        page.locator("#failed tbody button").nth(3).hover()
        page.locator("#failed tbody button").first.hover()
        places, tiles = set(page.evaluate(PLACES)), page.locator("#tiles").inner_text()
        boxes = [button.bounding_box() for button in page.locator("#failed tbody button").all()[:4]]
        for number, box in enumerate(boxes):
            sampler.outdated = lambda number=number: {"queues": 9_000} if number % 2 == 0 else {}
            wait_for_update(page)
            page.mouse.click(box["x"] + box["width"] / 2, box["y"] + box["height"] / 2)
            expect(page.locator("#toast")).to_have_text(f"Enqueued job {names[number]} again.")
        assert set(page.evaluate(PLACES)) < places
        assert page.locator("#tiles").inner_text() != tiles
        page.mouse.move(100, 400)
        expect(page.locator("#failed tbody tr")).to_have_count(50)
        page.close()
    assert set(names[4:]) <= {job.name for job in queue.failed()}


def test_retry_all_asks_first(open_page, cluster):
    queue = queue_with_jobs(cluster, failed=1)
    page = open_page(cluster, "/queue?name=mailers", allow_changes=True)
    page.get_by_text("Retry all").click()
    expect(page.locator("#retry-all button")).to_be_in_viewport(ratio=1)
    assert queue.status().failed == 1
    page.locator("#retry-all button").click()
    expect(page.locator("#failed")).to_contain_text("No job needs attention.")
    page.reload()
    expect(page.locator("#toast")).to_be_hidden()
    page.close()


def test_failed_job_is_corrected(open_page, cluster):
    queue = queue_with_jobs(cluster, failed=1)
    page = open_page(cluster, "/queue?name=mailers", allow_changes=True)
    page.locator("#failed tbody a").click()
    page.get_by_text("Edit and send").click()
    page.locator("#value").fill('{"text": "short"}')
    page.get_by_role("button", name="Send").click()
    expect(page.locator("#failed")).to_contain_text("No job needs attention.")
    page.close()
    handled = []
    queue.run(lambda job: handled.append((job.key, job.value)), stop_at_end=True)
    assert handled == [(UUID(int=0), {"text": "short"})]
