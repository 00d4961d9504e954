"""Serializers and deserializers. This is the public name of `streamlog.client.serde`."""

import sys
from typing import TYPE_CHECKING

from streamlog.client import serde

if TYPE_CHECKING:
    from streamlog.client.serde import *  # noqa: F403

sys.modules[__name__] = serde
