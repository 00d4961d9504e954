"""Import the optional dependencies of individual connectors."""

from importlib import import_module
from typing import Any

from streamlog.errors import ConfigError


def library(module: str, who: str, extra: str, option: str) -> Any:
    """Import and return an optional dependency.

    Args:
        module: The name of the module.
        who: The start of the error message, which names the feature that needs the module.
        extra: The package extra that installs the module.
        option: The option that made the module necessary.

    Raises:
        ConfigError: The module is not installed. The message includes the installation command.
    """
    try:
        return import_module(module)
    except ImportError as error:
        raise ConfigError(f"{who}: pip install 'streamlog-embedded[{extra}]'", option=option) from error
