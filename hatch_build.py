"""Build the C extension, whose sources are in `streamlog/_native`. Without a C compiler, the package is pure Python.

    python hatch_build.py        build it in place, for development

`pip install` calls the build hook. Set STREAMLOG_PURE_PYTHON=1 to skip the extension.
The metadata hook derives the package's description from the README.
"""

import os
import re
import sys
import tempfile
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
SOURCES = HERE / "streamlog" / "_native"


def build_extension(directory: Path) -> Path:
    """Build the extension under `directory` and return its path. Raise if the compiler fails or is missing."""
    from setuptools import Distribution, Extension

    sources = sorted(SOURCES.glob("*.c"))
    extension = Extension(
        "streamlog._native._speedups",
        list(map(os.path.relpath, sources)),
        extra_compile_args=["-O3", "-std=c23"],
    )
    command: Any = Distribution({"ext_modules": [extension]}).get_command_obj("build_ext")
    command.build_lib = str(directory)
    command.force = True  # setuptools compares whole seconds, and would miss a change just after a build
    with tempfile.TemporaryDirectory() as scratch:
        command.build_temp = scratch
        command.ensure_finalized()
        command.run()
    return Path(command.get_ext_fullpath("streamlog._native._speedups"))


def is_wanted() -> bool:
    """Return whether to build the extension. It needs POSIX and the GIL, which free-threaded Python lacks."""
    if sys.platform == "win32" or os.environ.get("STREAMLOG_PURE_PYTHON"):
        return False
    return sys._is_gil_enabled()


def without_relative_links(markdown: str) -> str:
    """Remove the repository's images and turn its links into file names, because an index has neither."""

    def replace(match: re.Match[str]) -> str:
        if match["path"] is None or "://" in match["path"]:
            return match[0]
        if match["image"]:
            return ""
        return f"{match['text']} (`{match['path']}`)" if match["path"] else match["text"]

    code = r"^```.*?^```$|`[^`\n]*`"
    link = r"(?P<image>!?)\[(?P<text>[^\]]*)\]\((?P<path>[^)#]*)[^)]*\)"
    return re.sub(f"{code}|{link}", replace, markdown, flags=re.MULTILINE | re.DOTALL)


try:
    from hatchling.builders.hooks.plugin.interface import BuildHookInterface
    from hatchling.metadata.plugin.interface import MetadataHookInterface
except ImportError:  # run as a script, without hatchling
    pass
else:

    class CustomMetadataHook(MetadataHookInterface):
        def update(self, metadata: dict[str, Any]) -> None:
            text = without_relative_links((HERE / "README.md").read_text(encoding="utf-8"))
            metadata["readme"] = {"content-type": "text/markdown", "text": text}

    class CustomBuildHook(BuildHookInterface):  # type: ignore[type-arg, unused-ignore]
        def initialize(self, version: str, build_data: dict[str, Any]) -> None:
            if not is_wanted():
                return
            try:
                built = build_extension(HERE if version == "editable" else Path(tempfile.mkdtemp()))
            except BaseException as error:  # setuptools may raise SystemExit if the compiler fails
                if isinstance(error, KeyboardInterrupt):
                    raise
                self.app.display_warning(
                    f"could not build the C extension, so streamlog will use slower pure-Python code: {error}"
                )
                return
            if version != "editable":
                build_data["force_include"][str(built)] = f"streamlog/_native/{built.name}"
                build_data["pure_python"] = False
                build_data["infer_tag"] = True


if __name__ == "__main__":
    print(build_extension(HERE))
