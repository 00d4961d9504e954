"""The order service gives the right results for a month, with steady memory and threads."""

import os

import pytest

from tests.acceptance.month import usage
from tests.acceptance.month.trial import Trial


@pytest.mark.long
@pytest.mark.skipif(usage.mallinfo2 is None, reason="measuring memory needs Linux with glibc 2.33")
def test_month_in_the_life_of_the_order_service(tmp_path):
    Trial(tmp_path, seed=int(os.environ.get("MONTH_SEED", "1"))).run()
