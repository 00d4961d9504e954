"""Expand the types of a schema, which may refer to each other, into a shape of limited size."""

from collections.abc import Callable, Hashable
from functools import cache, partial
from typing import Final

from streamlog.values.shapes import ANY, Deferred, TypeShape

FIELDS_MAX: Final = 10_000
"""The number of fields after which recursive and large types are not repeated. Small ones get as many again."""
SMALL_FIELDS_MAX: Final = 1_000
"""The number of fields in a small type, including the nested ones."""
DEPTH_MAX: Final = 32
"""The nesting of records after which they become `any`."""

type Build = Callable[["Nested"], TypeShape]
type Nested = Callable[[Hashable, int, Build], TypeShape]
"""Returns the shape of a type, given its identity, its number of fields and the function that builds it."""


class Expansion:
    """Decides which types of one schema are expanded. `is_sparse` is passed to `Deferred`."""

    def __init__(self, is_sparse: bool = False) -> None:
        self._is_sparse, self._fields = is_sparse, 0
        self._enclosing: list[Hashable] = []
        self._seen: set[Hashable] = set()
        self._sizes: dict[Hashable, int] = {}
        self._deferred: dict[Hashable, Deferred] = {}

    def nested(self, key: Hashable, fields: int, build: Build) -> TypeShape:
        """Implement `Nested`."""
        if key in self._enclosing or len(self._enclosing) >= DEPTH_MAX or not self._fits(key, fields, build):
            return self._defer(key, fields, build)
        self._fields += fields
        self._seen.add(key)
        self._enclosing.append(key)
        shape = build(self.nested)
        self._enclosing.pop()
        return shape

    def _fits(self, key: Hashable, fields: int, build: Build) -> bool:
        if self._fields < FIELDS_MAX or key not in self._seen:
            return True
        return self._fields < 2 * FIELDS_MAX and self._size(key, fields, build, 0) <= SMALL_FIELDS_MAX

    def _size(self, key: Hashable, fields: int, build: Build, depth: int) -> int:
        """Count the fields within a type. A recursive type has at least FIELDS_MAX."""
        sizes = [fields]

        def count(key: Hashable, fields: int, build: Build) -> TypeShape:
            sizes.append(self._size(key, fields, build, depth + 1))
            return ANY

        if key not in self._sizes and depth < DEPTH_MAX:
            self._sizes[key] = FIELDS_MAX
            build(count)
            self._sizes[key] = sum(sizes)
        return self._sizes.get(key, FIELDS_MAX)

    def _defer(self, key: Hashable, fields: int, build: Build) -> TypeShape:
        if key not in self._deferred:
            expand = cache(partial(build, self._defer))
            self._deferred[key] = Deferred("any", expand=expand, is_sparse=self._is_sparse)
        return self._deferred[key]
