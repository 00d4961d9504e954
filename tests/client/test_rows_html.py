"""The display of SQL results in notebooks."""

from decimal import Decimal
from xml.etree import ElementTree

import streamlog
from streamlog.client.rows import ResultWarning, Rows

MARKUP = '<script>alert("x")</script> & $x$'


def parsed(rows):
    return ElementTree.fromstring(rows._repr_html_())


def cells(element, tag):
    return ["".join(cell.itertext()) for cell in element.iter(tag)]


def test_text_from_the_result_stays_text():
    rows = Rows([MARKUP], [[MARKUP], [{"k": "<b>"}], ["\ud800"]], MARKUP)
    rows.warnings = (ResultWarning(MARKUP, 1),)
    page = parsed(rows)
    assert not [*page.iter("script"), *page.iter("b")]
    assert cells(page, "th") == [MARKUP]
    assert cells(page, "td") == [MARKUP, "{'k': '<b>'}", "\\ud800"]
    assert cells(page, "p") == ["3 rows", MARKUP, f"Warning: {MARKUP}"]
    assert "mathjax_ignore" in page.get("class")


def test_null_and_decimal():
    assert cells(parsed(Rows(["a", "b"], [[None, Decimal("1E-8")]])), "td") == ["NULL", "0.00000001"]


def test_large_results_are_truncated():
    page = parsed(Rows([f"c{number}" for number in range(60)], [["x" * 1000] * 60] * 100))
    assert cells(page, "td") == ["x" * 200 + "…"] * 1000
    assert cells(page, "p") == ["first 20 of 100 rows, first 50 of 60 columns"]


def test_push_query_is_not_iterated():
    with streamlog.open(":memory:") as cluster:
        assert "created stream" in cluster.sql("CREATE STREAM clicks (page STRING)")._repr_html_()
        assert cluster.sql("SELECT * FROM clicks EMIT CHANGES")._repr_html_() is None
