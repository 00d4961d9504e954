"""The topics that a page showed, which its forms send back so that they cannot change a recreated topic.

They follow the secret in the form token, as a hash of each topic's name and a hash of its name and id.
"""

from collections.abc import Mapping
from zlib import crc32


def _hash(text: str) -> str:
    return f"{crc32(text.encode()):08x}"


def _fingerprint(name: str, topic_id: str) -> str:
    return _hash(name) + _hash(f"{name} {topic_id}")


def form_token(secret: str, ids: Mapping[str, str]) -> str:
    """Return the form token of a page that shows the topics with these ids."""
    return ".".join([secret, *(_fingerprint(*topic) for topic in ids.items())])


def secret_of(token: str) -> str:
    return token.partition(".")[0]


def recreated_topics(token: str, ids: Mapping[str, str]) -> list[str]:
    """Return those of the topics that the token's page showed with another id."""
    shown = set(token.split(".")[1:])
    names = {fingerprint[:8] for fingerprint in shown}
    return [name for name in ids if _hash(name) in names and _fingerprint(name, ids[name]) not in shown]
