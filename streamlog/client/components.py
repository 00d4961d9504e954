"""The registry of the objects that a cluster closes first, while it still accepts records."""

from collections.abc import Callable, Container
from functools import partial
from typing import Any, Protocol, cast

from streamlog.client.deleted_topics import DeletedTopics
from streamlog.runtime import call_all


class Component(Protocol):
    """An object that belongs to a cluster, such as the copy of a table or a share consumer."""

    @property
    def close(self) -> Callable[[], object]: ...


class Components:
    """The components of one cluster. Each change is a single dict operation, so threads need no lock."""

    def __init__(self) -> None:
        self._by_key: dict[object, Component] = {}
        self.find: Callable[[tuple[object, object]], Any] = self._by_key.get
        """Returns the component that was created by a pair of a kind and its arguments, or None."""
        self._kinds_by_topic: dict[str, set[object]] = {}
        self._deleted = DeletedTopics()

    def add(self, component: Component) -> Callable[[], None]:
        """Register a component, and return a function that unregisters it."""
        key = object()
        self._by_key[key] = component
        return partial(self._remove, key)

    def keep[ComponentT: Component](
        self, kind: Callable[..., ComponentT], arguments: object, created: ComponentT
    ) -> ComponentT:
        """Register a component for `find` and return it, or return the one that another thread registered first."""
        return cast("ComponentT", self._by_key.setdefault((kind, arguments), created))

    def keep_for_topic[ComponentT: Component](
        self,
        kind: Callable[..., ComponentT],
        topic: str,
        created: ComponentT,
        existing: Callable[[], Container[str]],
    ) -> ComponentT:
        """Like `keep`, for a component that is dropped some time after its topic has been deleted."""
        if topic not in self._kinds_by_topic:
            for name in self._deleted.among(self._kinds_by_topic, existing):
                for other in list(self._kinds_by_topic.pop(name, ())):
                    self._remove((other, (name,)))
        self._kinds_by_topic.setdefault(topic, set()).add(kind)
        return self.keep(kind, (topic,), created)

    def of_type[ComponentT: Component](self, kind: type[ComponentT]) -> list[ComponentT]:
        """Return the components that are instances of a class."""
        return [component for component in self._by_key.copy().values() if isinstance(component, kind)]

    def close(self) -> None:
        """Close all components in the order of their registration, even if some of them raise."""
        call_all([component.close for component in self._by_key.copy().values()])

    def _remove(self, key: object) -> None:
        self._by_key.pop(key, None)
