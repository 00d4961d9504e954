"""Fixtures that open the console in headless Chromium."""

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import streamlog
from tests.support.waiting import SECONDS_MAX

Open = Callable[..., Any]


def expect(subject: Any) -> Any:
    from playwright.sync_api import expect

    expect.set_options(timeout=SECONDS_MAX * 1000)
    return expect(subject)


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    api = pytest.importorskip("playwright.sync_api")
    program = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
    if program is None:
        pytest.skip("chromium is not installed")
    with api.sync_playwright() as playwright:
        launched = playwright.chromium.launch(executable_path=program)
        yield launched
        launched.close()


@pytest.fixture
def open_page(browser: Any) -> Iterator[Open]:
    """Return a function that starts a console and opens a path. The page closes before the cluster."""
    contexts, complaints = [], []

    def start(cluster: streamlog.Cluster, path: str = "/", **permissions: bool) -> Any:
        console = cluster.ui(**permissions)
        console.site.sampler.refresh(*console.site.sampler.probes, timeout_ms=int(SECONDS_MAX * 1000))
        origin = f"http://127.0.0.1:{console.port}"
        contexts.append(browser.new_context(base_url=origin, viewport={"width": 1280, "height": 800}))
        page = contexts[-1].new_page()
        page.site = console.site
        page.on("console", lambda message: complaints.append(message.text))
        page.on("pageerror", lambda error: complaints.append(error))
        page.on("dialog", lambda dialog: complaints.append(dialog.message) or dialog.dismiss())
        page.on("request", lambda request: request.url.startswith(origin) or complaints.append(request.url))
        page.goto(console.url.replace("/?", path + ("&" if "?" in path else "?")))
        assert "token" not in page.url
        return page

    yield start
    for context in contexts:
        context.close()
    assert complaints == []


@pytest.fixture
def owner(shop: Path) -> Iterator[streamlog.Cluster]:
    with streamlog.open(shop, sync="off") as cluster:
        yield cluster
