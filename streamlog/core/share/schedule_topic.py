"""The name of a share group's topic of scheduled jobs, which the listener also deletes."""

import re
from hashlib import sha256

from streamlog.core.cluster.cluster_image import SCHEDULE_PREFIX


def schedule_name(group_id: str) -> str:
    """Return the name of a share group's topic of scheduled jobs."""
    digest = sha256(group_id.encode("utf-8", "surrogatepass")).hexdigest()[:32]
    return f"{SCHEDULE_PREFIX}{re.sub('[^A-Za-z0-9]', '-', group_id[:64])}-{digest}"
