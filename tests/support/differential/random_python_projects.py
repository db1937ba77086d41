"""Generate Python projects that choose their packages in the ways that uv supports, and the indexes that they use.

The default index has dep 1.0 and 2.0, top 1.0 (which needs dep) and acc 2.0. The index `cpu` has acc 2.0+cpu, and
another build of dep 2.0. The local package `outer` needs the local package `inner`.
"""

import hashlib
import json
import random
from dataclasses import dataclass
from pathlib import Path

from support.python_envs.tiny_wheels import publish, wheel

SETTINGS = ("constraint", "override", "uv_toml")
SOURCES = ("local", "editable", "nested", "wheel", "find_links")
# The `python` field of each form of project, and the features that it can have.
FORMS = {
    "requirements": ({"requirements": "requirements.txt"}, (*SETTINGS, *SOURCES, "hash", "wrong_hash", "extra_index")),
    "pyproject": ({"requirements": "pyproject.toml"}, (*SETTINGS, *SOURCES, "explicit_index", "workspace")),
    "locked": ({"project": "."}, (*SETTINGS, *SOURCES, "explicit_index", "workspace")),
    "member": ({"project": "libs/outer"}, ("constraint", "override", "nested", "explicit_index")),
}
BUILD_SYSTEM = '[build-system]\nrequires = ["uv_build"]\nbuild-backend = "uv_build"\n'


def publish_indexes(directory: Path) -> None:
    for name, version, *requires in (("dep", "1.0"), ("dep", "2.0"), ("acc", "2.0"), ("top", "1.0", "dep")):
        publish(directory / "default", name, version, *requires)
    publish(directory / "cpu", "acc", "2.0+cpu")
    publish(directory / "cpu", "dep", "2.0", "acc")


@dataclass(frozen=True)
class Layout:
    form: str
    features: frozenset[str]

    @classmethod
    def generate(cls, seed: int) -> Layout:
        """Take the forms in turn, and give each project the next feature of its form, plus random ones."""
        form = list(FORMS)[seed % len(FORMS)]
        choices, rng = FORMS[form][1], random.Random(seed)
        others = (feature for feature in choices if feature != "wrong_hash" and rng.random() < 0.35)
        return cls(form, frozenset({choices[-1 - seed // len(FORMS) % len(choices)], *others}))

    def write(self, root: Path, url: str, indexes: Path, edition: int) -> None:
        """Write the project. Each `edition` has other code in the local packages, under the same versions."""
        has = self.features.__contains__
        is_workspace = has("workspace") or self.form == "member"
        lines, dependencies, sources, settings = ["top", "acc"], ["top", "acc"], {}, {}
        if has("constraint"):
            settings["constraint-dependencies"] = ["dep<2"]
        if has("override"):
            settings["override-dependencies"] = ["dep==1.0"]
        if has("hash") or has("wrong_hash"):
            digest = hashlib.sha256((indexes / "default/dep/dep-1.0-py3-none-any.whl").read_bytes()).hexdigest()
            lines.append(f"dep==1.0 --hash=sha256:{'0' * 64 if has('wrong_hash') else digest}")
        elif has("extra_index"):  # It would hide dep 1.0.
            lines.append(f"--extra-index-url {url}/cpu")
        if has("explicit_index"):
            settings["index"] = [{"name": "cpu", "url": f"{url}/cpu", "explicit": True}]
            sources["acc"] = {"index": "cpu"}
        if has("wheel"):
            path = wheel(root / "vendor", "own", "1.0", main=f"return {edition}").relative_to(root)
            lines.append(f"./{path}")
            dependencies.append("own")
            sources["own"] = {"path": str(path)}
        if has("find_links"):  # uv.lock has no hashes of these files
            wheel(root / "wheels", "linked", "1.0", main=f"return {edition}")
            lines += ["-f wheels", "linked"]
            dependencies.append("linked")
            settings |= {} if self.form == "requirements" else {"find-links": ["wheels"]}
        if is_workspace or has("local") or has("editable") or has("nested"):
            lines.append("-e libs/outer" if has("editable") else "./libs/outer")
            dependencies.append("outer")
            by_path = {"path": "libs/outer", "editable": has("editable")}
            sources["outer"] = {"workspace": True} if is_workspace else by_path
            inner = {"inner": {"workspace": True} if is_workspace else {"path": "../inner"}} if has("nested") else {}
            _package(root, "outer", ["top", "acc", *inner], inner, 0 if inner else edition)
            _package(root, "inner", [], {}, edition)
        if has("uv_toml"):  # It replaces the settings in pyproject.toml.
            index = {"index": settings["index"]} if "index" in settings else {}
            (root / "uv.toml").write_text(_table(settings | {"resolution": "lowest"}))
            settings = index
        if is_workspace:
            settings["workspace"] = {"members": ["libs/*"]}
        project = _project("app", dependencies) + f"[tool.uv]\n{_table(settings)}[tool.uv.sources]\n{_table(sources)}"
        (root / "pyproject.toml").write_text(project)
        (root / "requirements.txt").write_text("\n".join(lines))


def _package(root: Path, name: str, dependencies: list[str], sources: dict, edition: int) -> None:
    module = root / "libs" / name / "src" / name / "__init__.py"
    module.parent.mkdir(parents=True, exist_ok=True)
    module.write_text(f"EDITION = {edition}\n")
    text = f"{_project(name, dependencies)}{BUILD_SYSTEM}[tool.uv.sources]\n{_table(sources)}"
    (root / "libs" / name / "pyproject.toml").write_text(text)


def _project(name: str, dependencies: list[str]) -> str:
    return "[project]\n" + _table({"name": name, "version": "1", "dependencies": dependencies})


def _table(entries: dict) -> str:
    return "".join(f"{key} = {_toml(value)}\n" for key, value in entries.items())


def _toml(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {_toml(each)}" for key, each in value.items()) + "}"
    return f"[{', '.join(map(_toml, value))}]" if isinstance(value, list) else json.dumps(value)
