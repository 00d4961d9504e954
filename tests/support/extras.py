"""The optional packages that are installed. The laws and the promises also hold without them."""

from importlib.util import find_spec

HAS_ARROW = find_spec("pyarrow") is not None
