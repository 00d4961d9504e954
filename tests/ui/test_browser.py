"""The console in headless Chromium, 1280 pixels wide: `pytest -m browser tests/ui`.

Every test fails if the browser logs a message, opens a dialog or requests another origin.
"""

import re
from pathlib import Path
from typing import Any
from urllib.parse import quote_plus

import pytest

import streamlog
from tests.support.waiting import until
from tests.ui.browsers import Open, expect
from tests.ui.browsers import browser as browser
from tests.ui.browsers import open_page as open_page
from tests.ui.browsers import owner as owner
from tests.ui.consoles import MARKUP, VIEWS, opened
from tests.ui.hostile import NAME, VALUES, write_hostile

pytestmark = pytest.mark.browser

UNUSABLE = """() => {
  const controls = [...document.querySelectorAll("a[href], button, input, select, textarea, summary")];
  const shown = controls.filter((one) => one.checkVisibility() && !one.disabled);
  const hasName = (one) => one.textContent.trim() || one.ariaLabel || one.labels?.length;
  const isReached = (one) => (one.focus({ preventScroll: true }), document.activeElement === one && one.tabIndex >= 0);
  const problems = shown.filter((one) => !hasName(one) || !isReached(one)).map((one) => one.outerHTML);
  return document.documentElement.scrollWidth > innerWidth ? [...problems, "the page is too wide"] : problems;
}"""


def activate(page: Any, selector: str) -> None:
    """Move to an element with the Tab key alone, and press Enter."""
    target = page.locator(selector).first
    expect(target).to_be_visible()
    for _ in range(120):
        if target.evaluate("element => element === document.activeElement"):
            return page.keyboard.press("Enter")
        page.keyboard.press("Tab")
    raise AssertionError(f"Tab does not reach {selector}")


@pytest.mark.parametrize("mode", ["owner", "idle", "kafka"])
def test_every_view_is_quiet_and_usable_by_keyboard(open_page: Open, shop: Path, mode: str) -> None:
    with opened(mode, shop) as (cluster, _):
        page = open_page(cluster, allow_changes=True, allow_faults=True)
        for url, text in VIEWS.items():
            page.goto(url)
            expect(page.locator("main")).to_contain_text(text)
            assert page.evaluate(UNUSABLE) == [], url
        page.close()


def test_crashing_a_broker_shows_the_new_leader(open_page: Open) -> None:
    with streamlog.open(":memory:", brokers=3) as cluster:
        partition = cluster.create_topic("orders", replication_factor=3)[0]
        old = partition.leader
        page = open_page(cluster, "/brokers", allow_faults=True)
        activate(page, f"#broker-{old} button[value=crash]")
        until(lambda: partition.leader not in (old, None))
        expect(page.locator("#partition-orders-0")).to_contain_text(f"{old} → Broker {partition.leader}")
        expect(page.locator("#events")).to_contain_text(f"Broker {partition.leader} became the leader")
        expect(page.locator("#fault-lines")).to_have_text(f"cluster.brokers[{old}].crash()")
        activate(page, f"#broker-{old} button[value=start]")
        expect(page.locator("#partition-orders-0")).to_contain_text("3 of 3")
        page.close()


def test_hostile_contents_and_names_stay_text(cluster: streamlog.Cluster, open_page: Open) -> None:
    write_hostile(cluster)
    page = open_page(cluster, "/topics/t.json/messages?from=oldest", allow_changes=True)
    expect(page.locator("[data-row]")).to_have_count(len(VALUES))
    for offset in range(len(VALUES)):
        page.keyboard.press("j")
        expect(page.locator("#detail h3")).to_have_text(f"t.json-0@{offset}")
        assert page.locator("img, body script").count() == 0 and page.evaluate(UNUSABLE) == []
    name = quote_plus(NAME)
    for url in (
        "/",
        "/letters",
        f"/flow?node=group:{name}",
        f"/group?name={name}",
        f"/schema?subject={name}",
    ):
        page.goto(url)
        expect(page.locator("main")).to_contain_text("<img src=x")
        for chart in page.locator("svg[data-tips]").all():
            chart.hover()
        assert page.locator("img, body script").count() == 0 and page.evaluate(UNUSABLE) == [], url
    page.goto("/topics/t.json/produce?record=0@0")
    expect(page.locator("#value")).to_have_value(MARKUP)


def test_polling_keeps_focus_text_and_menus(cluster: streamlog.Cluster, open_page: Open) -> None:
    page = open_page(cluster, "/topics", allow_changes=True)
    activate(page, "#create summary")
    page.keyboard.press("Tab")
    page.keyboard.type("half")
    cluster.create_topic("from-python")
    expect(page.locator("#list")).to_contain_text("from-python")
    page.keyboard.type(" typed\n")
    expect(page.locator("#toast")).to_contain_text("half typed")  # an invalid name
    page.locator("#create input[name=name]").fill("typed")
    page.keyboard.press("Enter")
    expect(page.locator("h1")).to_contain_text("typed")


def test_hidden_tab_does_not_poll(cluster: streamlog.Cluster, open_page: Open) -> None:
    page = open_page(cluster, "/sql")
    page.clock.install()
    page.add_init_script("""
        window.isHidden = true, window.polls = 0;
        Object.defineProperty(document, "hidden", { get: () => isHidden });
        window.fetch = () => new Promise(() => polls++);
    """)
    page.goto("/")
    page.clock.run_for(10_000)
    assert page.evaluate("[polls, isHidden = false][0]") == 0
    page.clock.run_for(1_500)
    assert page.evaluate("polls") == 1


def test_jump_filter_inspect_and_edit_by_keyboard(owner: streamlog.Cluster, open_page: Open) -> None:
    page = open_page(owner, allow_changes=True)
    page.keyboard.type("/orders\n")
    expect(page).to_have_url(re.compile("/topics/orders/messages"))
    activate(page, "#follow")
    expect(page.locator("#follow")).to_have_text("Following")
    with owner.producer() as producer:
        producer.send("orders", b'{"id": 1, "total": 777}')
    expect(page.locator("#records")).to_contain_text("777")
    page.goto("/topics/orders/messages?q=WHERE+total+=+777")
    activate(page, "[data-row]")
    activate(page, "#detail .actions a")
    page.locator("#value").fill('{"id": 1, "total": 778}')
    page.keyboard.press("Control+Enter")
    expect(page.locator("#record-value")).to_contain_text('"total": 778')


def test_dragging_on_the_histogram_chooses_a_period(cluster: streamlog.Cluster, open_page: Open) -> None:
    cluster.create_topic("t", retention_ms=-1)
    with cluster.producer() as producer:
        for second in range(100):
            producer.send("t", b"second %d" % second, timestamp=second * 1000)
    page = open_page(cluster, "/topics/t/messages")
    expect(page.locator("[data-drag] rect")).to_have_count(100)
    page.locator("[data-drag] rect").nth(20).hover()
    expect(page.locator("#tip")).to_contain_text("00:00:20")
    page.mouse.down()
    page.locator("[data-drag] rect").nth(29).hover(force=True)
    page.mouse.up()
    expect(page).to_have_url(re.compile("since=20000&until=30000"))
    expect(page.locator("[data-row]")).to_have_count(10)


def test_sql_completes_names_and_updates_live(owner: streamlog.Cluster, open_page: Open) -> None:
    page = open_page(owner, "/sql")
    page.locator("#statement").press_sequentially("SELECT id, COUNT(*) FROM orders WHERE tota")
    expect(page.locator("#completions [aria-selected=true]")).to_contain_text("total")
    page.keyboard.press("Tab")
    page.keyboard.type(" >= 0 GROUP BY id EMIT CHANGES")
    page.keyboard.press("Control+Enter")
    expect(page.locator("#rows tbody tr")).to_have_text(["900719925474099330"])
    with owner.producer(value_serializer="json") as producer:
        producer.send("orders", {"id": 2**53 + 1, "total": 1})
    expect(page.locator("#rows tbody tr")).to_have_text(["900719925474099331"])
    activate(page, "#stop button")
    expect(page.locator("#result")).to_contain_text("Stopped")


def test_offsets_are_reset_and_letters_resent_by_keyboard(owner: streamlog.Cluster, open_page: Open) -> None:
    page = open_page(owner, "/group?name=billing", allow_changes=True)
    activate(page, "#reset summary")
    activate(page, "#reset button")
    activate(page, "#preview button")
    expect(page.locator("#toast")).to_have_text("Reset the offsets of 2 partitions.")
    assert set(owner.consumer_group("billing").offsets().values()) == {0}
    activate(page, "#nav-letters")
    activate(page, "button:text('Resend all')")
    expect(page.locator("main")).to_contain_text("No pending dead letters")


def test_link_from_another_site_works_and_a_closed_cluster_is_reported(browser: Any) -> None:
    page = browser.new_page()
    with streamlog.open(":memory:") as cluster:
        page.set_content(cluster.ui()._repr_html_().replace("_blank", "_self"))
        page.click("a")
        expect(page.locator("nav")).to_be_visible()
        expect(page).not_to_have_url(re.compile("token"))
    expect(page.locator("#toast")).to_contain_text("not responding")
    page.close()
