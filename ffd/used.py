"""Legacy name of `ffd.subworkflow_files`. A real module, because the standalone SDK does not include `ffd.moved`."""

from ffd.subworkflow_files import ENDINGS, FILES_BYTES, FILES_COUNT, used_files

__all__ = ["ENDINGS", "FILES_BYTES", "FILES_COUNT", "used_files"]
