"""Build programs in other languages outside the checkout, and cache them until their sources change."""

import hashlib
import os
import shutil
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path


def built(name: str, sources: Iterable[Path], build: Callable[[Path], None]) -> Path:
    """Return the cached output folder of `build` for the given sources, building it if necessary."""
    digest = hashlib.sha256()
    for path in sorted(sources):
        digest.update(path.read_bytes())
    cache = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "streamlog-tests"
    ready = cache / f"{name}-{digest.hexdigest()[:16]}"
    if not ready.exists():
        cache.mkdir(parents=True, exist_ok=True)
        folder = Path(tempfile.mkdtemp(dir=cache, prefix=f"{name}-new-"))
        try:
            build(folder)
            folder.rename(ready)
        except OSError:
            if not ready.exists():  # otherwise a concurrent test run built it first
                raise
        finally:
            shutil.rmtree(folder, ignore_errors=True)
    return ready
