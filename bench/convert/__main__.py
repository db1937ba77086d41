"""Convert local clones of the public traces to the benchmarks' input files, and compute the reference results."""

import argparse
import gzip
import hashlib
import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from bench import data
from bench.convert import kueue, openb, philly, wfinstances
from bench.convert.files import SourceError

CLONES = Path(__file__).resolve().parents[2] / "build" / "sources"


class Source(NamedTuple):
    """A trace, its converter, and the checksum of the converted files that the documented results use."""

    dataset: data.Dataset
    convert: Callable[[Path], dict[str, str]]
    checksum: str


SOURCES = {
    "openb": Source(data.OPENB, openb.convert, "05af688139f09b59"),
    "philly": Source(data.PHILLY, philly.convert, "bf0f97836d0b52d1"),
    "kueue": Source(data.KUEUE, kueue.convert, "f7edf5fe0967fc6a"),
    "wfinstances": Source(data.WFINSTANCES, wfinstances.convert, "3900f2a6d9ea1870"),
}


def main(args: list[str]) -> int:
    """Convert each source that has a clone. Return 1 if one is missing or cannot be converted."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.convert",
        description=__doc__,
        epilog="The files go to the directory in FFD_BENCH_DATA, or else to build/traces.",
    )
    parser.add_argument(
        "clones", nargs="?", type=Path, default=CLONES, help="the directory of the clones (default: build/sources)"
    )
    clones = parser.parse_args(args).clones
    status = 0
    for name, source in SOURCES.items():
        try:
            print(f"{name}: {_convert(source, clones)}", flush=True)
        except (SourceError, OSError) as error:
            print(f"{name}: {error}", file=sys.stderr)
            status = 1
    return status


def _convert(source: Source, clones: Path) -> str:
    """Convert one source and describe the result. Write nothing unless the whole source can be read."""
    url = source.dataset.source
    clone = clones / url.rpartition("/")[2]
    quoted = shlex.quote(str(clone))
    checkout = f"git -C {quoted} checkout {source.dataset.revision}"
    if not clone.is_dir():
        raise SourceError(
            f"there is no clone. Get it with:\n  git clone --filter=blob:none {url} {quoted}\n  {checkout}"
        )
    advice = f"Use an unmodified clone at the expected revision:\n  {checkout}"
    try:
        files = source.convert(clone)
    except SourceError as error:
        raise SourceError(f"{error}\n  {advice}") from None
    for name, text in files.items():
        _write(data.DATA / name, text)
    found = checksum(files)
    if found != source.checksum:
        return f"written to {data.DATA}, but it DIFFERS from the documented data (checksum {found}).\n  {advice}"
    return f"written to {data.DATA}, and it matches the documented data"


def checksum(files: dict[str, str]) -> str:
    text = "".join(files[name] for name in sorted(files))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _write(path: Path, text: str) -> None:
    """Replace a file atomically, and compress it if its name ends with `.gz`."""
    content = text.encode()
    if path.suffix == ".gz":
        content = gzip.compress(content, mtime=0)
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_name(f"{path.name}.partial")
    partial.write_bytes(content)
    partial.replace(path)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
