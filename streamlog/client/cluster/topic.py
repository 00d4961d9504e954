"""The names under which programs and pickles of version 0.1 find the classes of `client.topics`."""

from streamlog.client.partition import Partition
from streamlog.client.topics.topic import Topic

__all__ = ["Partition", "Topic"]
