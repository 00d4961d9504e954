"""Imported data, charts and connectors in headless Chromium: `pytest -m browser tests/ui`."""

import csv

import pytest

from streamlog import connectors
from tests.ui.browsers import browser as browser
from tests.ui.browsers import expect
from tests.ui.browsers import open_page as open_page
from tests.ui.consoles import MARKUP

pytestmark = pytest.mark.browser

SALES = [
    ["day", MARKUP, "order"],
    ["2024-03-01", "=A1", "-2"],
    ["2024-03-01", "<img>", "5"],
    ["2024-03-02", "=A1", "7.5"],
]


@pytest.fixture(autouse=True)
def sales(cluster, tmp_path):
    with open(tmp_path / "sales.csv", "w", newline="") as file:
        csv.writer(file).writerows(SALES)
    cluster.create_topic("sales", partitions=2)
    with connectors.Worker(cluster) as worker:
        worker.source("load", connectors.files(tmp_path / "sales.csv", format="csv"), to="sales")
        worker.sink("archive", lambda records: None, "sales")
        worker.run(stop_at_end=True)


def test_csv_columns_have_types_and_are_exported(cluster, open_page):
    page = open_page(cluster, "/topics/sales/messages")
    expect(page.locator("#records th small:visible")).to_have_text(["date", "string", "double"])
    page.click("#export summary")
    with page.expect_download() as download:
        page.get_by_role("link", name="CSV", exact=True).click()
    header, *rows = (row[4:] for row in csv.reader(download.value.path().read_text().splitlines()))
    assert header == SALES[0] and len(rows) == 3 and ["2024-03-02", "'=A1", "7.5"] in rows


def test_query_from_listed_names_draws_a_line_for_each_series(cluster, open_page):
    page = open_page(cluster, "/sql?chart=line")
    page.click("#sources summary:has-text('sales')")
    expect(page.get_by_title("Insert day")).to_contain_text("date")
    page.click("#statement")
    for typed, name in (("SELECT ", "day"), (", ", "<img"), (", ", "order"), (" FROM ", "sales")):
        page.keyboard.type(typed)
        page.get_by_title(f"Insert {name}").click()
    page.keyboard.press("Control+Enter")
    expect(page.locator("#drawing .key")).to_have_text(["<img>", "=A1"])
    expect(page.locator("#drawing .curve")).to_have_count(2)
    expect(page.get_by_title("Insert day")).to_be_visible()
    assert page.locator("img, body script").count() == 0


def test_created_stream_is_listed(cluster, open_page):
    page = open_page(cluster, "/sql", allow_changes=True)
    listed = page.locator("#sources summary:visible span")
    expect(listed).to_have_text(["sales"])
    page.fill("#statement", "CREATE STREAM clicks (page STRING)")
    page.keyboard.press("Control+Enter")
    expect(listed).to_have_text(["clicks", "sales"])
    page.fill("#source-filter", "CLI")
    expect(listed).to_have_text(["clicks"])


def test_connectors_are_filtered_and_controlled(cluster, open_page):
    page = open_page(cluster, "/connectors", allow_changes=True)
    listed = page.locator("#list td .name")
    expect(listed).to_have_text(["load", "archive"])
    page.locator("#filter input").press_sequentially("Sink sales\n")
    expect(listed).to_have_text(["archive"])
    page.click("button[value=pause]")
    expect(page.locator("#list")).to_contain_text("Paused")
    expect(listed).to_have_text(["archive"])
    page.goto("/connectors?q=paused+source")
    expect(page.locator("main")).to_contain_text("No matching connectors")
    page.close()
