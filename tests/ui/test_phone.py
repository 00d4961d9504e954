"""The console at the width of a phone: `pytest -m browser tests/ui`."""

import pytest

import streamlog
from tests.ui.browsers import Open, expect
from tests.ui.browsers import browser as browser
from tests.ui.browsers import open_page as open_page
from tests.ui.browsers import owner as owner
from tests.ui.consoles import VIEWS

pytestmark = pytest.mark.browser

PHONE = {"width": 360, "height": 740}
CRAMPED = """() => {
  const all = (selector) => [...document.querySelectorAll(selector)];
  const box = (one) => one.getBoundingClientRect();
  for (const menu of all("details.menu")) menu.removeAttribute("name"), menu.open = true;
  const controls = all("nav a, .popup, button, .button, input, textarea").filter((one) => !one.closest("table"));
  return [
    ...all("html").filter((one) => one.scrollWidth > innerWidth),
    ...all("main").filter((one) => box(one).width < innerWidth),
    ...controls.filter((one) => box(one).left < 0 || box(one).right > innerWidth),
    ...all("svg.chart text").filter((one) => parseFloat(getComputedStyle(one).fontSize) * one.getScreenCTM().a < 8),
  ].map((one) => one.outerHTML.slice(0, 120));
}"""
"""Finds squeezed content, controls and menus that leave the screen, and charts that are too small to read."""


def test_every_view_fits_a_phone(owner: streamlog.Cluster, open_page: Open) -> None:
    page = open_page(owner, allow_changes=True, allow_faults=True)
    page.set_viewport_size(PHONE)
    problems = []
    for url, text in VIEWS.items():
        page.goto(url)
        expect(page.locator("main")).to_contain_text(text)
        problems += [(url, problem) for problem in page.evaluate(CRAMPED)]
    assert problems == []

    page.click("#nav-topics")
    page.get_by_role("link", name="orders", exact=True).click()
    page.locator("[data-row]").first.click()
    expect(page.locator("#record-value")).to_be_in_viewport()
    page.locator("#detail > header a").last.click()
    expect(page.locator("#detail")).to_have_count(0)
    page.close()
