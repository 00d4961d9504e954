"""The generated declarations agree with the code, and cost nothing at run time."""

import pickle
import subprocess
import sys
from pathlib import Path
from typing import Any, get_args

import pytest

import streamlog
import streamlog.aio
from streamlog import Job, Record, config
from streamlog.config import keywords
from tests.static.write import generated


def test_generated_files_are_up_to_date() -> None:
    stale = [file.name for file, text in generated().items() if file.read_text(encoding="utf-8") != text]
    assert not stale, "run `python -m tests.static.write`"


@pytest.mark.parametrize(
    ("declared", "role"),
    [
        (keywords.ClusterOptions, config.ClusterConfig),
        (keywords.TopicOptions, config.TopicConfig),
        (keywords.ProducerOptions, config.ProducerConfig),
        (keywords.ConsumerOptions, config.ConsumerConfig),
    ],
)
def test_declared_keywords_are_the_accepted_ones(declared: Any, role: Any) -> None:
    role.dotted_names(declared.__annotations__)  # raises for an unknown name
    names = {option.name for option in role.options() if "serializer" not in option.name}
    assert names <= declared.__annotations__.keys()


def test_declarations_are_not_imported(tmp_path: Path) -> None:
    program = """if True:
        import sys
        sys.modules["streamlog.config.keywords"] = None  # importing it fails
        import streamlog, streamlog.aio
        with streamlog.open(sys.argv[1]) as cluster:
            cluster.create_topic("t", retention_ms="30d")
            cluster.consumer_group("g", "t").run(print, stop_at_end=True)
    """
    done = subprocess.run([sys.executable, "-c", program, str(tmp_path)], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


def test_classes_are_generic_at_run_time() -> None:
    names = ("Producer", "Consumer", "ConsumerGroup", "ShareGroup", "ShareConsumer")
    for kind in (Record, Job, *(getattr(api, name) for api in (streamlog, streamlog.aio) for name in names)):
        assert get_args(kind[str, int])[:2] == (str, int)
    job = Job[str, int](key="a", value=1)
    assert type(job) is Job and pickle.loads(pickle.dumps(job)) == job
