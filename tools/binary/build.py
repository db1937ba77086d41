"""Build `dist/ffd`, one executable file that contains Python, ffd with its compiled core, and all extras.

    conda-forge's CPython + wheels ──► runtime ──┐
                                                 ├──► bundle ──► makeself, with header.sh ──► dist/ffd
    conda-forge's gcc ──► wheel with the core ───┘

Run this script with `./dev binary`. It needs micromamba, and makeself or apt-get. tools/steps.py caches each step.
See docs/decisions/0024-one-executable.md.
"""

import json
import os
import platform
import re
import shutil
import sys
import tomllib
from pathlib import Path

from uv import find_uv_bin

from ffd import __version__
from tools.binary.toolchain import GLIBC, PYTHON, build_toolchain, conda_install, tool
from tools.binary.wheel import build_wheel
from tools.steps import CACHE, REPOSITORY, Unavailable, cached, download, run, run_script, say

HERE = Path(__file__).resolve().parent
OUTPUT = REPOSITORY / "dist/ffd"

STDLIB = f"lib/python{PYTHON}"
GLIBC_LIBRARY = re.compile(r"(lib(c|m|dl|pthread|rt|util|resolv)|ld-linux[\w-]*)\.so\.\d+")
UNUSED_STDLIB = (
    "config-*", "curses", "ensurepip", "idlelib", "site-packages", "test", "tkinter", "turtle*",
    "_curses*", "_test*", "_tkinter*", "readline.*", "__pycache__",
)  # fmt: skip


def main() -> None:
    toolchain, runtime = build_runtime()
    makeself = find_makeself(CACHE)
    wheel = build_wheel(toolchain)
    bundle = cached("bundle", [wheel / "stamp", runtime / "stamp"], assemble, toolchain, runtime, wheel)
    scripts = [HERE / "header.sh", HERE / "launcher.sh"]
    packed = cached("packed", [bundle / "stamp", *scripts], pack, makeself, bundle / "root")

    OUTPUT.parent.mkdir(exist_ok=True)
    Path(shutil.copy(packed / "ffd", OUTPUT.with_suffix(f".{os.getpid()}"))).replace(OUTPUT)
    say(
        f"ffd {__version__}: {OUTPUT.stat().st_size / 1e6:.0f} MB, for {platform.machine()} with glibc {GLIBC} or newer"
    )
    print(OUTPUT.relative_to(REPOSITORY))


def build_runtime() -> tuple[Path, Path]:
    """Return the directories of the compiler, and of Python with ffd's dependencies."""
    toolchain = build_toolchain()
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
    dependencies = json.dumps([project["dependencies"], project["optional-dependencies"]])
    inputs = [
        dependencies,
        toolchain / "stamp",
        REPOSITORY / "constraints.txt",
        Path(__file__),
        HERE / "ssl_defaults.py",
    ]
    return toolchain, cached("runtime", inputs, install_runtime, toolchain)


# ------------------------------------------------------------------------------------------------------------ steps


def install_runtime(directory: Path, toolchain: Path) -> None:
    """Install Python and ffd's dependencies in `directory/root`, without the parts that ffd never uses."""
    env, root = directory / "env", directory / "root"
    # conda packages have their installation prefix compiled in. It must not be a path that any user could create on
    # the target machine, because OpenSSL reads its configuration from there. With /usr, Python also finds the
    # machine's time zones. Python finds its own files relative to the executable.
    conda_install(env, "--relocate-prefix", "/usr", "--always-copy", "--no-pyc", f"python={PYTHON}", "libstdcxx")
    shutil.copytree(env / STDLIB, root / STDLIB, ignore=shutil.ignore_patterns(*UNUSED_STDLIB))
    (root / "bin").mkdir()
    shutil.copy(env / "bin/python3", root / "bin/python3")
    shutil.copy(env / "ssl/cacert.pem", root / STDLIB)
    with open(root / STDLIB / "ssl.py", "a") as ssl_module:
        ssl_module.write("\n\n" + (HERE / "ssl_defaults.py").read_text())
    for record in (env / "conda-meta").glob("*.json"):
        licenses = Path(json.loads(record.read_text())["extracted_package_dir"], "info/licenses")
        if licenses.is_dir():
            shutil.copytree(licenses, root / "share/licenses" / record.stem)
    from_conda = elf_files(root)

    extras = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    options = [f"--extra={name}" for name in extras if name != "dev"]
    pip_install(root, *options, "-r", "pyproject.toml", "-c", "constraints.txt")
    for script in (root / "bin").iterdir():
        if script.name not in ("python3", "py-spy", "uv"):
            script.unlink()

    from_conda += copy_libraries(root, env / "lib", toolchain)
    run(tool(toolchain, "strip"), "--strip-debug", *from_conda)
    compile_bytecode(root, root / STDLIB)
    shutil.rmtree(env)


def assemble(directory: Path, toolchain: Path, runtime: Path, wheel: Path) -> None:
    root = directory / "root"
    shutil.copytree(runtime / "root", root)  # With hard links, tar fails if the image's build links the same files.
    pip_install(root, "--no-deps", *wheel.glob("*.whl"))
    for path in (root / "bin/ffd", *root.glob(f"{STDLIB}/site-packages/*.dist-info/direct_url.json")):
        path.unlink()  # These files name the build directory.
    compile_bytecode(root, root / STDLIB / "site-packages/ffd")
    (root / "ffd-bundle").touch()  # See `ffd.host.installation`.
    check_binaries(root, toolchain)


def pack(directory: Path, makeself: Path, root: Path) -> None:
    """Write `directory/ffd`, which unpacks `root` and runs its `bin/python3`."""
    options = ["--quiet", "--gzip", "--complevel", "6", "--sha256", "--nomd5", "--header", HERE / "header.sh"]
    tar = ["--tar-format", "gnu", "--tar-extra", "--owner=0 --group=0 --numeric-owner"]
    env = os.environ | {
        "FFD_MACHINE": platform.machine(),
        "FFD_GLIBC": GLIBC,
        "FFD_LAUNCHER": str(HERE / "launcher.sh"),
    }
    run(makeself, *options, *tar, root, directory / "ffd", __version__, "bin/python3", env=env)


# -------------------------------------------------------------------------------------------------- shared libraries


def copy_libraries(root: Path, source: Path, toolchain: Path) -> list[Path]:
    """Copy the libraries that the files in `root` need from `source`, except for glibc's, and return the copies.

    The interpreter's RPATH is `$ORIGIN/../lib`, so it finds them without LD_LIBRARY_PATH.
    """
    pending, copies = elf_files(root), []
    present = {path.name for path in pending}
    while pending:
        path = pending.pop()
        for name in re.findall(r"\(NEEDED\).*\[(.+)\]", run(tool(toolchain, "readelf"), "--dynamic", path)):
            if name in present or GLIBC_LIBRARY.fullmatch(name):
                continue
            if not (source / name).exists():
                sys.exit(f"dev: {path} needs {name}; add its conda package in install_runtime")
            present.add(name)
            copies.append(Path(shutil.copy(source / name, root / "lib")))
            pending.append(copies[-1])
    return copies


def check_binaries(root: Path, toolchain: Path) -> None:
    """Exit if a file uses a symbol that GLIBC lacks, or searches for libraries at an absolute path.

    On the target machine, such a path may belong to another user.
    """
    limit = int(GLIBC.removeprefix("2."))
    for path in elf_files(root):
        headers = run(tool(toolchain, "readelf"), "--dynamic", "--version-info", path)
        if search_path := re.search(r"\(R(UN)?PATH\).*[\[:](/[^\]:]*)", headers):
            sys.exit(f"dev: {path} searches for libraries in {search_path[2]}")
        versions = re.findall(r"Name: GLIBC_2\.(\d+)", headers)
        if (needed := max(map(int, versions), default=0)) > limit:
            sys.exit(f"dev: {path} needs glibc 2.{needed}, but the executable must run on glibc {GLIBC}")


def elf_files(root: Path) -> list[Path]:
    candidates = [*root.glob("bin/*"), *root.glob("libexec/*"), *root.rglob("*.so"), *root.rglob("*.so.*")]
    return [path for path in candidates if path.is_file() and path.read_bytes().startswith(b"\x7fELF")]


# ------------------------------------------------------------------------------------------------------------ tools


def find_makeself(cache: Path) -> Path:
    """Return the path of makeself. If it is not installed, unpack Debian's package in `cache`."""
    if installed := shutil.which("makeself") or shutil.which("makeself.sh"):
        return Path(installed)
    directory = cache / "makeself"
    program = directory / "usr/bin/makeself"
    if not program.exists():
        directory.mkdir(parents=True, exist_ok=True)
        try:
            download("apt-get", "download", "-qq", "makeself", cwd=directory)
        except Unavailable as error:
            raise Unavailable(f"makeself is needed; install it with your package manager ({error})") from None
        run("dpkg", "--extract", max(directory.glob("*.deb")), directory)
    return program


def pip_install(root: Path, *arguments: str | Path) -> None:
    target = f"{platform.machine()}-manylinux_{GLIBC.replace('.', '_')}"
    options = ["--python", root / "bin/python3", "--python-platform", target, "--only-binary=:all:", "--link-mode=copy"]
    run(find_uv_bin(), "pip", "install", "--quiet", *options, *arguments, cwd=REPOSITORY)


def compile_bytecode(root: Path, directory: Path) -> None:
    """Write bytecode that Python uses without comparing it to the source, whose timestamp may change on unpacking."""
    options = ["-q", "-f", "--invalidation-mode", "unchecked-hash", "-s", root]
    run(root / "bin/python3", "-I", "-B", "-m", "compileall", *options, directory)


if __name__ == "__main__":
    run_script(main)
