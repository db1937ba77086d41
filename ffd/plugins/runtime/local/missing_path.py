"""Find out which path made a process fail to start with ENOENT, which the operating system does not say."""

import os

import msgspec

SHEBANG_BYTES = 256  # Linux reads no more of a #! line


class _Paths(msgspec.Struct):
    program: str
    cwd: str


def missing_path_text(request: bytes) -> str:
    """Name the missing path in an encoded start request for the supervisor. Return "" if none is found."""
    try:
        paths = msgspec.json.decode(request, type=_Paths)
        if not os.path.exists(paths.cwd):
            return f"the working directory {paths.cwd} does not exist"
        if not os.path.exists(paths.program):
            return f"the program {paths.program} does not exist"
        with open(os.open(paths.program, os.O_RDONLY | os.O_NONBLOCK), "rb") as program:
            line = program.readline(SHEBANG_BYTES)
    except OSError, ValueError, msgspec.DecodeError:
        return ""
    if not line.startswith(b"#!"):
        return ""
    interpreter = os.fsdecode(line[2:]).replace("\t", " ").strip(" \n").partition(" ")[0]
    if os.path.exists(os.path.join(paths.cwd, interpreter)):
        return ""
    return f"the interpreter {interpreter!r} in the #! line of {paths.program} does not exist"
