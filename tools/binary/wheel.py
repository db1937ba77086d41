"""Build the wheel with the compiled core, which the compiled tests, the benchmarks, the executable and the image share.

    the compiled modules and their imports ──► core (minutes) ─────────┐
                                                                       ├──► wheel
    all sources ─────────────────────────────► plain wheel (seconds) ──┘

An edit in `ffd/cli` thus repeats only the quick steps. `./dev wheel` runs this script, which also unpacks the wheel in
`.compiled`, next to links to the tests, docs and benchmarks.
"""

import argparse
import base64
import fcntl
import hashlib
import json
import os
import platform
import re
import shlex
import shutil
import sys
import sysconfig
import tomllib
import zipfile
from pathlib import Path

import grimp
from uv import find_uv_bin

from tools.binary.toolchain import build_toolchain, tool
from tools.steps import CACHE, REPOSITORY, Unavailable, cached, run, run_script, say

HEADER = REPOSITORY / "tools/mypyc_fields.h"
UNPACKED = REPOSITORY / ".compiled"
LINKED = ("bench", "config", "docs", "pyproject.toml", "tests", "CHANGELOG.md", "README.md")
BUILD_FILES = ("pyproject.toml", "README.md", "CHANGELOG.md", "docs/wheel_hook.py")
COMPILER_VARIABLES = ("CC", "CFLAGS", "LDFLAGS")


def main() -> None:
    parser = argparse.ArgumentParser(prog="./dev wheel", description="Build a wheel with the compiled core.")
    parser.add_argument("-O0", dest="is_optimized", action="store_false", help="compile quickly, for tests only")
    directory = build_wheel(choose_toolchain(), parser.parse_args().is_optimized)
    [wheel] = directory.glob("*.whl")
    with open(CACHE / "unpack.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        stamp = UNPACKED / "stamp"
        if not stamp.exists() or stamp.read_text() != (directory / "stamp").read_text():
            shutil.rmtree(UNPACKED, ignore_errors=True)
            shutil.unpack_archive(wheel, UNPACKED, "zip")
            for name in LINKED:
                (UNPACKED / name).symlink_to(f"../{name}")
            shutil.copy(wheel, UNPACKED)
            shutil.copy(directory / "stamp", stamp)
    print(UNPACKED.relative_to(REPOSITORY) / wheel.name)


def choose_toolchain() -> Path | None:
    """Return the executable's toolchain, or None to use the machine's compiler."""
    has_own_settings = any(os.environ.get(name) for name in COMPILER_VARIABLES)
    if has_own_settings or not shutil.which("micromamba"):
        return None
    try:
        return build_toolchain()
    except Unavailable as error:
        say(f"using this machine's compiler, because {error}")
        return None


def build_wheel(toolchain: Path | None, is_optimized: bool = True) -> Path:
    """Return the directory of a wheel with the compiled core. Without a toolchain, build it for this Python."""
    if toolchain:
        compiler = [(toolchain / "stamp").read_text()]
    else:
        compiler = [sys.version, sysconfig.get_config_var("SOABI"), *platform.libc_ver()]
        compiler += [os.environ.get(name, "") for name in COMPILER_VARIABLES]
    step = "core" if is_optimized else "unoptimized-core"
    core = cached(step, [*compiler, step, *core_inputs()], compile_core, toolchain, is_optimized)
    plain = build_plain_wheel()
    return cached("wheel", [core / "stamp", plain / "stamp"], merge_wheels, plain, core)


def build_plain_wheel() -> Path:
    """Return the directory of a wheel without the compiled core."""
    files = [path for path in (REPOSITORY / "ffd").rglob("*") if path.is_file() and "__pycache__" not in path.parts]
    files += REPOSITORY.glob("docs/**/*.md")
    inputs = [*(REPOSITORY / name for name in BUILD_FILES), *sorted(files)]
    return cached("plain-wheel", inputs, pack_sources)


def core_inputs() -> list[Path | str]:
    """List what the compiled modules depend on. mypyc uses the types and constants of everything that they import."""
    settings = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())
    hook = settings["tool"]["hatch"]["build"]["targets"]["wheel"]["hooks"]["mypyc"]
    graph = grimp.build_graph("ffd", cache_dir=None)
    compiled = {path.removeprefix("/").removesuffix(".py").replace("/", ".") for path in hook["include"]}
    modules = compiled.union(*map(graph.find_upstream_modules, compiled))
    paths = [REPOSITORY / module.replace(".", "/") for module in sorted(modules)]
    files = [path / "__init__.py" if (path / "__init__.py").exists() else path.with_suffix(".py") for path in paths]
    return [json.dumps(hook), REPOSITORY / "constraints.txt", HEADER, *files]


# ------------------------------------------------------------------------------------------------------------ steps


def compile_core(directory: Path, toolchain: Path | None, is_optimized: bool) -> None:
    say("compiling takes several minutes")
    source = directory / "source"  # The build writes its output next to the sources.
    shutil.copytree(REPOSITORY / "ffd", source / "ffd", ignore=shutil.ignore_patterns("__pycache__"))
    (source / "docs").mkdir()
    for name in (*BUILD_FILES, "constraints.txt"):
        shutil.copy(REPOSITORY / name, source / name)
    shutil.copy(HEADER, source)
    if not is_optimized:  # CFLAGS would have no effect, because mypyc's own options follow them.
        settings = source / "pyproject.toml"
        settings.write_text(re.sub(r'(?m)^(opt_level|debug_level) = "\d"$', r'\1 = "0"', settings.read_text()))
    python, env = Path(sys.executable), os.environ | {"HATCH_BUILD_HOOK_ENABLE_MYPYC": "1"}
    if toolchain:
        python, gcc = toolchain / "env/bin/python", shlex.quote(tool(toolchain, "gcc"))
        # Python's default LDSHARED would add the toolchain's directory to the library path.
        env |= {"CC": gcc, "LDSHARED": f"{gcc} -shared -s", "CFLAGS": "", "LDFLAGS": ""}
    env["CFLAGS"] = f"-DNDEBUG -fwrapv -include {HEADER.name} {env.get('CFLAGS', '')}"
    options = ["--python", python, "--build-constraints", "constraints.txt", "--out-dir", directory]
    run(find_uv_bin(), "build", "--wheel", *options, env=env, cwd=source)
    shutil.rmtree(source)


def pack_sources(directory: Path) -> None:
    env = os.environ | {"HATCH_BUILD_HOOK_ENABLE_MYPYC": "0"}
    run(find_uv_bin(), "build", "--wheel", "--python", sys.executable, "--out-dir", directory, REPOSITORY, env=env)


def merge_wheels(directory: Path, plain: Path, core: Path) -> None:
    """Write a wheel with the files of `plain`, and with the extension modules and platform tags of `core`."""
    [plain_path], [core_path] = plain.glob("*.whl"), core.glob("*.whl")
    release, tags = plain_path.name.rsplit("-", 3)[0], core_path.name.split("-", 2)[2]
    record = f"{release}.dist-info/RECORD"
    with zipfile.ZipFile(plain_path) as wheel:
        files = {info.filename: (info, wheel.read(info)) for info in wheel.infolist()}
    with zipfile.ZipFile(core_path) as wheel:
        for info in wheel.infolist():
            if info.filename.endswith(".so"):
                files[info.filename] = info, wheel.read(info)
            elif info.filename.endswith(".dist-info/WHEEL"):  # The version may have changed since the compilation.
                name = f"{release}.dist-info/WHEEL"
                files[name] = files[name][0], wheel.read(info)
    record_info, lines = files.pop(record)[0], []
    with zipfile.ZipFile(directory / f"{release}-{tags}", "w") as wheel:
        for name, (info, content) in files.items():
            wheel.writestr(info, content)
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
            lines.append(f"{name},sha256={digest},{len(content)}\n")
        wheel.writestr(record_info, "".join([*lines, f"{record},,\n"]))


if __name__ == "__main__":
    run_script(main)
