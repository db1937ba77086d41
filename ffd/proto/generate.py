"""Generate message classes, type stubs and grpclib stubs from `ffd/v1/*.proto`.

After changing a .proto file, run `python -m ffd.proto.generate` and commit the result. A test checks that the committed
code is up to date.

Use exactly the pinned version of grpcio-tools. Generated code works with newer protobuf runtimes but not with older
ones, so raise the lower bound of protobuf together with it.
"""

import re
import sys
import tempfile
from importlib.resources import files
from pathlib import Path

ROOT = Path(__file__).parent
SUFFIXES = ("_pb2.py", "_pb2.pyi", "_grpc.py")


def generate(into: Path) -> None:
    """Compile all .proto files into the directory `into`, preserving their relative paths.

    Raises RuntimeError if protoc fails.
    """
    from grpc_tools import protoc

    protos = sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("ffd/v1/*.proto"))
    plugin = Path(sys.executable).parent / "protoc-gen-grpclib_python"  # The virtual environment may not be on PATH.
    arguments = ["protoc", f"--plugin={plugin}", f"-I{ROOT}", f"-I{files('grpc_tools') / '_proto'}"]
    arguments += [f"--python_out={into}", f"--pyi_out={into}", f"--grpclib_python_out={into}", *protos]
    if protoc.main(arguments) != 0:
        raise RuntimeError("protoc failed; see its output above")
    for path in generated(into):
        code = relocate(path.read_text())
        if path.name.endswith("_grpc.py") and "class " not in code:
            path.unlink()  # The .proto file defines no services.
        else:
            path.write_text(code)


def generated(root: Path) -> list[Path]:
    """Return the sorted paths of the generated files under `root`."""
    return sorted(path for path in (root / "ffd/v1").iterdir() if path.name.endswith(SUFFIXES))


def relocate(code: str) -> str:
    """Rewrite module references in generated code from `ffd.v1` to `ffd.proto.ffd.v1`."""
    code = re.sub(r"^from ffd\.v1 import", "from ffd.proto.ffd.v1 import", code, flags=re.MULTILINE)
    return re.sub(r"(?<![\w./'])ffd\.v1\.(\w+_pb2)\b", r"ffd.proto.ffd.v1.\1", code)


def main() -> int:
    with tempfile.TemporaryDirectory() as scratch:
        generate(Path(scratch))
        for path in generated(Path(scratch)):
            (ROOT / path.relative_to(scratch)).write_text(path.read_text())
            print(path.relative_to(scratch))
    return 0


if __name__ == "__main__":
    sys.exit(main())
