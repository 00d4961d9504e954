"""The connectors load an optional library only when one of them needs it."""

import subprocess
import sys

PROGRAM = """
import sys, streamlog.connectors.settings
print(sorted(sys.modules.keys() & {"sqlalchemy", "psycopg", "pymysql", "pyarrow", "urllib3"}))
"""


def test_importing_the_connectors_loads_no_optional_library():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True).strip() == "[]"
