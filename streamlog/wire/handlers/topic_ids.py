"""Resolve topic IDs, which newer requests use to tell a recreated topic from its predecessor (KIP-516)."""

from typing import Final

from streamlog.errors import UnknownTopicIdError
lazy from streamlog.broker.requests.coordinator_api import TopicImage
lazy from streamlog.wire.protocol.codec import Message

NO_ID: Final = bytes(16)
UNKNOWN: Final = "\0"
"""The prefix of the placeholder name for an unknown topic ID. No valid topic name starts with it."""


class TopicIds:
    """A cache of topic names by ID. Each lookup is validated against the cluster's current topics."""

    def __init__(self, topics: dict[str, TopicImage]) -> None:
        self._topics = topics
        self._names: dict[bytes, str] = {}

    def __repr__(self) -> str:
        return f"TopicIds({len(self._names)} cached)"

    def find(self, topic_id: bytes) -> TopicImage:
        """Return the topic with an ID.

        Raises UnknownTopicIdError, which is retriable because the topic may have just been created or
        recreated.
        """
        name = self._names.get(topic_id)
        image = None if name is None else self._topics.get(name)
        if image is None or image.topic_id != topic_id.hex():
            self._names = {
                bytes.fromhex(image.topic_id): image.name for image in self._topics.copy().values()
            }
            name = self._names.get(topic_id)
            image = None if name is None else self._topics.get(name)
        if image is None:
            raise UnknownTopicIdError(f"unknown topic id {topic_id.hex()}", topic_id=topic_id.hex())
        return image

    def of(self, name: str) -> bytes:
        """Return the ID of a topic, or zeros if the topic does not exist."""
        image = self._topics.get(name)
        return NO_ID if image is None else bytes.fromhex(image.topic_id)

    def name(self, topics: list[Message], field: str = "name") -> list[Message]:
        """Fill in the names of topics that a request gives by ID. Call `check_known` before using one."""
        for topic in topics:
            topic_id = topic.get("topic_id", NO_ID)
            if topic_id != NO_ID:
                try:
                    topic[field] = self.find(topic_id).name
                except UnknownTopicIdError:
                    topic[field] = UNKNOWN + topic_id.hex()
        return topics


def check_known(name: str) -> None:
    """Raise UnknownTopicIdError if a name is the placeholder that `TopicIds.name` uses for an unknown ID."""
    if name.startswith(UNKNOWN):
        topic_id = name[len(UNKNOWN) :]
        raise UnknownTopicIdError(f"unknown topic id {topic_id}", topic_id=topic_id)
