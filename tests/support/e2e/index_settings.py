"""The package index settings that a task needs."""

import zipfile
from importlib.metadata import distribution
from pathlib import Path


def package_index(directory: Path) -> str:
    """Pack the installed obstore and its dependency into a package index, and return its URL."""
    for name in ("obstore", "typing-extensions"):
        package = distribution(name)
        tag = package.read_text("WHEEL").partition("Tag: ")[2].split()[0]
        wheel = directory / name / f"{name.replace('-', '_')}-{package.version}-{tag}.whl"
        wheel.parent.mkdir(parents=True)
        with zipfile.ZipFile(wheel, "w") as archive:
            for file in (file for file in package.files if file.suffix != ".pyc"):
                archive.write(file.locate(), file)
        (wheel.parent / "index.html").write_text(f'<a href="{wheel.name}">{wheel.name}</a>')
    return directory.as_uri()
