"""Redact passwords from status output, error messages and logs.

postgresql://shop:geheim@db/orders  ->  postgresql://shop:***@db/orders
https://ann:geheim@host/a?token=abc ->  https://***@host/a?token=***
webhook+https://host/services/T0/x  ->  webhook+https://host/***
"""

import re
from typing import Final

_IN_URL: Final = re.compile(r"""(//[^\s:/@'"]*):[^\s'"]*@""")
"""Matches up to the last `@` in the word, because a password may contain unescaped `/`, `:` and `@`."""
_IN_WEB_URL: Final = re.compile(r"""(https?://)[^\s/'"]*@""")
"""In an HTTP URL, the user name may also be a secret."""
_NAMED: Final = re.compile(
    r"""((?:password|passwd|pwd|secret|token|api[_-]?key|access[_-]?key|signature)(?:\s*=\s*["']?|["']:\s*["']))[^\s&'",;]+""",
    re.IGNORECASE,
)
_WEBHOOK: Final = re.compile(r"""(webhook\+https?://[^/\s'"]*/)[^\s'"]+""")
"""A webhook's path is a secret, because it grants write access."""
SECRET_MIN: Final = 4
"""Shorter values are not redacted: they are not real secrets and would match unrelated text."""
_hidden: dict[str, str] = {}


def hide(secret: str, shown: str) -> None:
    """Register a secret, so that `without_passwords` replaces it with `shown` from now on."""
    if len(secret) >= SECRET_MIN:
        _hidden[secret] = shown


def without_passwords(text: str) -> str:
    """Return `text` with passwords replaced by `***` and registered secrets by their placeholders."""
    for secret in sorted(_hidden, key=len, reverse=True):
        text = text.replace(secret, _hidden[secret])
    text = _IN_URL.sub(r"\1:***@", _IN_WEB_URL.sub(r"\1***@", text))
    return _NAMED.sub(r"\1***", _WEBHOOK.sub(r"\1***", text))


def describe_error(error: BaseException) -> str:
    """Format an error as one redacted line, prefixed with its type unless it is a streamlog error."""
    text = " ".join(without_passwords(str(error)).split())
    if type(error).__module__.startswith("streamlog."):
        return text
    return f"{type(error).__name__}: {text}" if text else type(error).__name__
