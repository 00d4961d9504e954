"""A process of the service: `python -m tests.acceptance.month.child FOLDER RELEASE ROLE DESCRIPTOR`.

The main thread runs the role. Another thread serves the calls that arrive on the descriptor.
"""

import faulthandler
import logging
import os
import signal
import sys
import threading
import traceback
from multiprocessing.connection import Connection
from pathlib import Path

from tests.acceptance.month.clock import SharedClock
from tests.acceptance.month.usage import shrink_caches
from tests.support.waiting import until


class LineFormatter(logging.Formatter):
    def format(self, record):
        return super().format(record).replace("\n", " | ")


def serve(connection, service):
    try:
        until(lambda: signal.getsignal(signal.SIGTERM) != signal.SIG_DFL, "the role never ran", seconds=120)
        while True:
            function, calls = connection.recv()
            for arguments in calls:
                connection.send(getattr(service, function)(*arguments))
    except BaseException:  # This includes the end of the test's process, so that no child outlives it.
        traceback.print_exc()
        os._exit(1)


def main(folder, release, role, descriptor):
    faulthandler.enable()
    handler = logging.StreamHandler()
    handler.setFormatter(LineFormatter("%(name)s: %(message)s"))
    logging.basicConfig(handlers=[handler])
    SharedClock(Path(folder)).install()
    shrink_caches()
    sys.path.insert(0, str(Path(folder, f"release-{release}")))
    os.chdir(folder)
    os.environ["SHOP_DATA"] = "data"

    from tests.acceptance.month import service  # The import opens the directory.

    threading.Thread(target=serve, args=(Connection(int(descriptor)), service), daemon=True).start()
    service.run(role)


if __name__ == "__main__":
    main(*sys.argv[1:])
