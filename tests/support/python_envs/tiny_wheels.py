"""Build tiny wheels and package indexes, so that the tests of Python environments need no network."""

import hashlib
import zipfile
from pathlib import Path


def wheel(directory: Path, name: str, version: str, *requires: str, main: str = "print(sys.prefix)") -> Path:
    """Write a wheel with the module `name`, which has `VERSION`, and a command `name` that runs the line `main`."""
    directory.mkdir(parents=True, exist_ok=True)
    path, info = directory / f"{name}-{version}-py3-none-any.whl", f"{name}-{version}.dist-info"
    metadata = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}", "Provides-Extra: more"]
    files = {
        f"{name}.py": f"import sys\nVERSION = {version!r}\ndef main(): {main}\n",
        f"{info}/METADATA": "\n".join([*metadata, *(f"Requires-Dist: {line}" for line in requires), ""]),
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[console_scripts]\n{name} = {name}:main\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{file},,\n" for file in (*files, f"{info}/RECORD"))
    with zipfile.ZipFile(path, "w") as archive:
        for file, text in files.items():
            archive.writestr(zipfile.ZipInfo(file), text)
    return path


def publish(index: Path, name: str, version: str, *requires: str) -> str:
    """Add a wheel to the simple index in the directory `index`, and return the index's URL."""
    package = wheel(index / name, name, version, *requires).parent
    links = (
        f'<a href="{path.name}#sha256={hashlib.sha256(path.read_bytes()).hexdigest()}">{path.name}</a>'
        for path in sorted(package.glob("*.whl"))
    )
    (package / "index.html").write_text("\n".join(links))
    return index.as_uri()
