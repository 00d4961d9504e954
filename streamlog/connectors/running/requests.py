"""Send requests, such as `{"verb": "pause", "name": "logs"}`, to all workers of a cluster.

The workers of the same `Cluster` are called directly, which also works in memory and on Apache Kafka. The
others are reached through the directory's owner. The request names the first kind, so none responds twice.
"""

import os
from collections.abc import Callable
from typing import Any, Final
from weakref import WeakKeyDictionary

import msgspec

from streamlog.backends.local.relay import NoListenerError, answering, ask
from streamlog.backends.remote import KAFKA
from streamlog.client.services.internals import backend_of
from streamlog.errors import IllegalStateError
lazy from streamlog.client.cluster.cluster import Cluster

REPLY_MS_MAX: Final = 60_000
"""The default time limit. Stopping a connector first completes its current batch."""

type Handler = Callable[[dict[str, Any]], Any]

_handlers: Final[WeakKeyDictionary[object, dict[str, Handler]]] = WeakKeyDictionary()


def handle_requests(cluster: Cluster, handler: Handler) -> Callable[[], None]:
    """Register a worker's handler, and return a function that unregisters it.

    The handler returns None for requests that are not addressed to it.
    """
    key = f"{os.getpid()}-{id(handler)}"

    def relayed(request: dict[str, Any]) -> Any:
        is_addressed = "connectors" in request and key not in request["answered"]
        return msgspec.to_builtins(handler(request["connectors"]), str_keys=True) if is_addressed else None

    stop_answering = answering(cluster, relayed)
    handlers = _handlers.setdefault(backend_of(cluster), {})
    handlers[key] = handler

    def unregister() -> None:
        handlers.pop(key, None)
        stop_answering()

    return unregister


def ask_workers(cluster: Cluster, request: dict[str, Any], ms_max: int = REPLY_MS_MAX) -> list[Any]:
    """Return the response of each worker that handled the request, as JSON values.

    Raises:
        StreamlogTimeoutError: A process did not respond within `ms_max`.
        IllegalStateError: The request failed in another process.
    """
    backend = backend_of(cluster)
    backend.check_usable()
    own = f"{os.getpid()}-"  # a forked child inherits the handlers, but not the workers' threads
    local = {key: handler for key, handler in dict(_handlers.get(backend, {})).items() if key.startswith(own)}
    responses = [msgspec.to_builtins(handler(request), str_keys=True) for handler in local.values()]
    location = backend.directory.location
    if not backend.directory.in_memory and not location.startswith(KAFKA):
        try:
            responses += ask(location, {"connectors": request, "answered": list(local)}, ms_max)
        except NoListenerError:
            pass
        except RuntimeError as error:
            raise IllegalStateError(str(error)) from error
    return [response for response in responses if response is not None]
