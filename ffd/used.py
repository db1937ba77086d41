"""A backward-compatible alias for `ffd.subworkflow_files`.

Other renamed modules are redirected by `ffd.moved`. This alias needs its own file because the standalone SDK does not
include `ffd.moved`.
"""

from ffd.subworkflow_files import ENDINGS, FILES_BYTES, FILES_COUNT, used_files

__all__ = ["ENDINGS", "FILES_BYTES", "FILES_COUNT", "used_files"]
