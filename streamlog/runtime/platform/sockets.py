"""The socket calls of this system. They are apart from the rest, which `import streamlog` needs."""

import sys

if sys.platform == "win32":
    from streamlog.runtime.platform.windows_sockets import *  # noqa: F403
else:
    from streamlog.runtime.platform.posix_sockets import *  # noqa: F403
