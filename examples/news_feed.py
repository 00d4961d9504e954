"""News feed: publish-subscribe with several publishers and independent readers.

    publishers --> topic "news", keyed by section --> group "alice"  reads stories as they arrive
                                                  --> group "bob"    leaves halfway and resumes later
                                                  --> group "carol"  joins at the end and replays everything

For publish-subscribe, give each reader its own consumer group. Groups are independent and reading does not
remove records, so every reader receives every story at its own pace. Stories in the same section arrive in
the order they were published, so all readers end up with the same digest.

    python examples/news_feed.py                               use generated sample stories
    python examples/news_feed.py sports.txt 2024/sports.txt    one section per file, one story per line
    python examples/news_feed.py *.txt --data news-data        keep the feed; readers resume in the next run
"""

import argparse
import hashlib
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import streamlog
from streamlog import Topic, files

NEWS = "news"
PARTITIONS = 3
BATCH_SIZE = 50  # Stories per send_many() call and per poll.


class Summary(NamedTuple):
    """A summary of the stories that one reader received."""

    reader: str
    stories: int
    sections: int
    digest: str


class Reader:
    """A subscriber, which is the only member of its consumer group."""

    def __init__(self, cluster: Any, news: Topic[str, str], name: str) -> None:
        self.name = name
        self.group = cluster.consumer_group(name, [news])
        self.sections: dict[str, Any] = {}
        self.stories = 0
        self.half_read = threading.Event()
        self.error: BaseException | None = None

    def read_story(self, record: streamlog.Record) -> None:
        """Count a story and add it to the digest of its section."""
        self.stories += 1
        digest = self.sections.setdefault(record.key, hashlib.sha256())
        digest.update(record.value.encode() + b"\n")

    def follow(self, published: threading.Event, leave_after: int | None = None) -> None:
        """Read stories as they arrive, until all are published and read or `leave_after` have been read."""
        try:
            with self.group.consumer() as consumer:
                while True:
                    # Check before polling, so that stories published during the poll are not missed.
                    was_published = published.is_set()
                    records = consumer.poll(0.1, max_records=BATCH_SIZE)
                    for record in records:
                        self.read_story(record)
                    if leave_after is not None and self.stories >= leave_after:
                        break
                    if was_published and not records and consumer.assignment:
                        break
        except BaseException as error:
            self.error = error
        finally:
            self.half_read.set()

    def catch_up(self) -> None:
        """Read the remaining stories and return."""
        with self.group.consumer(stop_at_end=True) as consumer:
            for record in consumer:
                self.read_story(record)

    def summary(self) -> Summary:
        """Return a summary whose digest combines those of the sections, in alphabetical order."""
        combined = hashlib.sha256()
        for name in sorted(self.sections):
            combined.update(name.encode() + b"\0" + self.sections[name].digest())
        return Summary(self.name, self.stories, len(self.sections), combined.hexdigest()[:16])


def publish(cluster: Any, news: Topic[str, str], section: str, stories: list[str]) -> None:
    """Publish the stories of one section with a separate producer."""
    with cluster.producer() as producer:
        for start in range(0, len(stories), BATCH_SIZE):
            producer.send_many(news, [(section, story) for story in stories[start : start + BATCH_SIZE]])
            producer.flush()


def run(sections: dict[str, list[str]], data: str) -> list[Summary]:
    """Publish all stories while alice and bob read, then replay them for carol.

    Returns:
        A summary for each reader.
    """
    total = sum(map(len, sections.values()))
    with streamlog.open(data) as cluster:
        news = cluster.declare_topic(NEWS, key=str, value=str, partitions=PARTITIONS)
        alice, bob, carol = readers = [Reader(cluster, news, name) for name in ("alice", "bob", "carol")]
        published = threading.Event()
        followers = [
            threading.Thread(target=alice.follow, args=(published,)),
            threading.Thread(target=bob.follow, args=(published, total // 2)),
        ]
        for thread in followers:
            thread.start()
        try:
            with ThreadPoolExecutor(len(sections)) as publishers:
                list(publishers.map(partial(publish, cluster, news), sections, sections.values()))
        finally:
            published.set()
        for thread in followers:
            thread.join()
        for reader in (alice, bob):
            if reader.error is not None:
                raise reader.error
        print(f"{len(sections)} publishers sent {total} stories")
        print(f"bob left after {bob.stories} stories, with {sum(bob.group.lag().values())} unread")
        bob.catch_up()
        print(f"carol joined with {sum(carol.group.lag().values())} unread")
        carol.catch_up()
        return [reader.summary() for reader in readers]


def read_stories(path: Path) -> list[str]:
    """Return the non-blank lines of a file."""
    with files.open_text(path, errors="backslashreplace") as file:
        return [line.rstrip("\n") for line in file if line.strip()]


def sample_stories() -> dict[str, list[str]]:
    """Return a fixed set of sample stories for each section."""
    subjects = {
        "sports": ("The home team", "A newcomer", "The referee"),
        "markets": ("Copper", "The index", "A startup"),
        "weather": ("Fog", "A heat wave", "The first snow"),
    }
    verbs = ("surprises everybody", "is back", "disappoints", "breaks a record", "has a quiet day")
    return {
        section: [f"{names[n % len(names)]} {verbs[n % len(verbs)]} (no. {n})" for n in range(200)]
        for section, names in subjects.items()
    }


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "files",
        nargs="*",
        type=Path,
        metavar="FILE",
        help="one section per file and one story per line (default: generated samples)",
    )
    parser.add_argument("--data", metavar="DIR", help="data directory (default: a temporary directory)")
    options = parser.parse_args(arguments)
    for path in options.files:
        if not path.exists():
            parser.error(f"no such file or directory: {path}")
    with tempfile.TemporaryDirectory() as scratch:
        try:
            sections = {str(path.resolve()): read_stories(path) for path in options.files} or sample_stories()
            summaries = run(sections, options.data or f"{scratch}/data")
        except (OSError, streamlog.errors.StreamlogError) as error:
            print(error, file=sys.stderr)
            return 1
    for summary in summaries:
        print(
            f"{summary.reader:6} read {summary.stories:6} stories in {summary.sections} sections,"
            f" digest {summary.digest}"
        )
    if options.data is None:  # With --data, readers resume from earlier runs, so their counts can differ.
        same = len({summary[1:] for summary in summaries}) == 1
        print(
            "all readers received the same stories"
            if same
            else "ERROR: the readers received different stories"
        )
        return 0 if same else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
