"""Client quota types and operations, for layers that may import `broker` but not `core`.

alter_client_quotas --metadata log turn--> `ClientQuotasChanged` --> image --> `throttling_of(cluster)`
"""

from collections.abc import Sequence

from streamlog.broker.controller.metadata import Decide
from streamlog.core.access.client_quotas import CONSUMER_BYTE_RATE as CONSUMER_BYTE_RATE
from streamlog.core.access.client_quotas import PRODUCER_BYTE_RATE as PRODUCER_BYTE_RATE
from streamlog.core.access.client_quotas import REQUEST_PERCENTAGE as REQUEST_PERCENTAGE
from streamlog.core.access.client_quotas import Alteration as Alteration
from streamlog.core.access.client_quotas import decide_alter
from streamlog.core.access.throttling import Throttling as Throttling
from streamlog.core.access.throttling import Usage as Usage
from streamlog.errors import StreamlogError
lazy from streamlog.cluster.cluster import BrokerCluster


def alter_client_quotas(
    cluster: BrokerCluster, alterations: Sequence[Alteration], *, validate_only: bool = False
) -> list[StreamlogError | None]:
    """Store quota changes durably, or only validate them, and return an error or None for each."""
    if validate_only:
        return decide_alter(cluster.metadata.image, alterations)[1]
    answer: list[StreamlogError | None] = cluster.ask_controller(
        Decide(lambda image: decide_alter(image, alterations))
    )
    return answer


def throttling_of(cluster: BrokerCluster) -> Throttling:
    """Return a usage tracker for one broker that always uses the cluster's current quotas."""
    return Throttling(lambda: cluster.metadata.image.client_quotas)
