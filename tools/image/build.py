"""Build `dist/ffd-image.tar`, the container image of the daemon and of the sidecar, without a container engine.

    layer 1   /                  glibc, Bash, BusyBox and time zones from Debian's packages
              /opt/ffd/python    the portable interpreter, which the sidecar gives to tasks
    layer 2   /opt/ffd           conda-forge's CPython and all extras, as in the single executable
    layer 3   /opt/ffd           ffd

Run this script with `./dev image`, on Debian or Ubuntu. It needs micromamba, and shares its cache with `./dev binary`.
"""

import argparse
import os
import shutil
import zipfile
from pathlib import Path

from ffd import __version__
from tools.binary import build as binary
from tools.binary.build import STDLIB
from tools.binary.toolchain import PYTHON, tool
from tools.binary.wheel import build_plain_wheel, build_wheel
from tools.image import oci
from tools.steps import REPOSITORY, Unavailable, cached, download, run, run_script, say

HERE = Path(__file__).resolve().parent
NAME = "docker.io/library/ffd"
UID = 65532
PREFIX = "opt/ffd"
DRIVER = "/usr/local/nvidia"  # GKE mounts the GPU driver here, and leaves the search paths to the image.
SETTINGS = {
    "Entrypoint": ["ffd"],
    "Env": [
        f"PATH=/{PREFIX}/bin:/usr/local/bin:/usr/bin:/bin:{DRIVER}/bin",
        f"LD_LIBRARY_PATH={DRIVER}/lib64",
        "HOME=/home/ffd",
        "LANG=C.UTF-8",
    ],
    "User": f"{UID}:{UID}",
    "Labels": {"org.opencontainers.image.title": "ffd", "org.opencontainers.image.version": __version__},
}
# Debian's packages, each with the paths that the image takes from it. An empty tuple takes everything.
PACKAGES = {
    "base-files": ("usr/lib/os-release", "etc/debian_version", "usr/share/common-licenses"),
    "bash": (),  # Without it, a task's script would run in sh, which has other syntax and ignores failures in pipes.
    "busybox-static": (),
    "libc-bin": ("usr/lib/locale/C.utf8",),
    "libc6": (),
    "libtinfo6": (),
    "netbase": (),
    "tzdata": (),
}
UNUSED_IN_PACKAGES = ("gconv", "man", "changelog*", "share/locale")
FILES = {
    "etc/passwd": f"root:x:0:0::/root:/bin/sh\nffd:x:{UID}:{UID}::/home/ffd:/bin/sh\n",
    "etc/group": f"root:x:0:\nffd:x:{UID}:\n",
    "etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
}
# The runtime's libraries that uv and binary wheels expect every system to have.
SYSTEM_LIBRARIES = ("libgcc_s.so.1", "libstdc++.so.6", "libz.so.1")
# The parts of the standard library that no program of ffd uses in a task's container.
UNUSED_IN_TASKS = ("site-packages", "pydoc_data", "unittest", "venv", "sqlite3", "_sqlite3", "xml", "xmlrpc")


def main() -> None:
    parser = argparse.ArgumentParser(prog="./dev image", description="Build the container image as an OCI archive.")
    parser.add_argument("--plain", action="store_true", help="do not compile the core, which saves several minutes")
    parser.add_argument("--output", type=Path, default=REPOSITORY / "dist/ffd-image.tar", help="the archive to write")
    arguments = parser.parse_args()
    if not shutil.which("apt-get"):
        raise Unavailable("the image needs Debian's packages; build it on Debian or Ubuntu, or in such a container")

    toolchain, runtime = binary.build_runtime()
    # The listed versions change when `apt-get update` finds a security update, which then rebuilds the layer.
    versions = download("apt-cache", "show", "--no-all-versions", *PACKAGES)
    scripts = [HERE / "build.py", HERE / "oci.py"]
    system_inputs = [*scripts, HERE / "launcher.c", runtime / "stamp", versions]
    layers = [
        cached("image-system", system_inputs, pack_system, toolchain, runtime),
        cached("image-runtime", [HERE / "oci.py", runtime / "stamp"], pack_runtime, runtime),
    ]
    wheel = build_plain_wheel() if arguments.plain else build_wheel(toolchain)
    layers.append(cached("image-ffd", [*scripts, wheel / "stamp", runtime / "stamp"], pack_ffd, runtime, wheel))
    arguments.output.parent.mkdir(parents=True, exist_ok=True)
    oci.write_archive(arguments.output, NAME, __version__, SETTINGS, layers)
    say(f"ffd:{__version__}: {arguments.output.stat().st_size / 1e6:.0f} MB")
    print(os.path.relpath(arguments.output))


# ----------------------------------------------------------------------------------------------------------- layers


def pack_system(directory: Path, toolchain: Path, runtime: Path) -> None:
    root = directory / "root"
    for name in ("bin", "sbin", "lib", "lib64"):
        (root / "usr" / name).mkdir(parents=True)
        (root / name).symlink_to(f"usr/{name}")
    for package, paths in PACKAGES.items():
        install_package(root, package, paths, directory / package)
    for name in SYSTEM_LIBRARIES:
        (root / "usr/lib" / name).symlink_to(f"../../{PREFIX}/lib/{name}")
    busybox = root / "usr/bin/busybox"
    for applet in set(run(busybox, "--list").split()) - {"busybox"}:
        (busybox.parent / applet).symlink_to("busybox")
    for path, text in FILES.items():
        (root / path).write_text(text)
    (root / "etc/os-release").symlink_to("../usr/lib/os-release")
    (root / "etc/ssl/certs").mkdir(parents=True)
    shutil.copy(runtime / "root" / STDLIB / "cacert.pem", root / "etc/ssl/certs/ca-certificates.crt")
    for name in ("tmp", "var/tmp", "home/ffd"):  # A pod may choose any user.
        (root / name).mkdir(parents=True)
        (root / name).chmod(0o1777)
    install_portable_python(root / PREFIX / "python", root, toolchain, runtime / "root")
    oci.write_layer(directory, root)
    shutil.rmtree(root)


def pack_runtime(directory: Path, runtime: Path) -> None:
    root = directory / "root"
    shutil.copytree(runtime / "root", root / PREFIX, copy_function=os.link, ignore=shutil.ignore_patterns(".lock"))
    (root / PREFIX / "bin/python").symlink_to("python3")
    oci.write_layer(directory, root)
    shutil.rmtree(root)


def pack_ffd(directory: Path, runtime: Path, wheel: Path) -> None:
    root, python = directory / "root", runtime / "root/bin/python3"
    packages = root / PREFIX / STDLIB / "site-packages"
    with zipfile.ZipFile(next(wheel.glob("*.whl"))) as archive:
        archive.extractall(packages)
    run(python, "-I", "-B", "-m", "compileall", "-q", "--invalidation-mode", "unchecked-hash", "-s", root, packages)
    command = root / PREFIX / "bin/ffd"
    command.parent.mkdir()
    command.write_text(f'#!/bin/sh\nexec /{PREFIX}/bin/python3 -P -m ffd "$@"\n')
    command.chmod(0o755)
    oci.write_layer(directory, root)
    shutil.rmtree(root)


# ------------------------------------------------------------------------------------------------------------ parts


def install_package(root: Path, package: str, paths: tuple[str, ...], scratch: Path) -> None:
    """Unpack `paths` of a Debian package into `root`, and record its version where vulnerability scanners look."""
    scratch.mkdir()
    download("apt-get", "download", "-qq", "-o", "APT::Sandbox::User=root", package, cwd=scratch)
    archive, unpacked = next(scratch.glob("*.deb")), scratch / "files"
    run("dpkg-deb", "--extract", archive, unpacked)
    selected = (*paths, f"usr/share/doc/{package}/copyright") if paths else (".",)
    run("tar", "--create", "--file", scratch / "selected.tar", "--directory", unpacked, *selected)
    options = ["--keep-directory-symlink", *(f"--exclude={pattern}" for pattern in UNUSED_IN_PACKAGES)]
    run("tar", "--extract", "--file", scratch / "selected.tar", "--directory", root, *options)
    status = root / "var/lib/dpkg/status.d" / package
    status.parent.mkdir(parents=True, exist_ok=True)
    status.write_text(run("dpkg-deb", "--field", archive))
    shutil.rmtree(scratch)


def install_portable_python(target: Path, system: Path, toolchain: Path, runtime: Path) -> None:
    """Install a small Python that runs from any directory of any Linux image. See launcher.c.

    Every pod gets a copy, so the standard library is one archive of bytecode instead of a thousand files.
    """
    for name in ("bin", "libexec", f"{STDLIB}/lib-dynload", f"{STDLIB}/__pycache__"):
        (target / name).mkdir(parents=True)
    run(tool(toolchain, "gcc"), "-Os", "-static", "-s", "-o", target / "bin/python3", HERE / "launcher.c")
    shutil.copy(system / "usr/bin/busybox", target / "bin")
    shutil.copy(runtime / "bin/python3", target / "libexec")

    stdlib, cache_tag = runtime / STDLIB, f"cpython-{PYTHON.replace('.', '')}"
    unpacked = ("os", "ssl")  # Python finds its directory by os.py, and ssl.py finds cacert.pem next to itself.
    for name in unpacked:
        shutil.copy(stdlib / f"{name}.py", target / STDLIB)
        shutil.copy(stdlib / f"__pycache__/{name}.{cache_tag}.pyc", target / STDLIB / "__pycache__")
    shutil.copy(stdlib / "cacert.pem", target / STDLIB)
    with zipfile.ZipFile(target / f"lib/python{PYTHON.replace('.', '')}.zip", "w") as archive:
        for source in sorted(stdlib.rglob("*.py")):
            module = source.relative_to(stdlib).with_suffix("")
            if module.parts[0] not in (*UNUSED_IN_TASKS, *unpacked):
                bytecode = source.parent / f"__pycache__/{source.stem}.{cache_tag}.pyc"
                archive.writestr(zipfile.ZipInfo(f"{module}.pyc"), bytecode.read_bytes())
    for extension in stdlib.glob("lib-dynload/*.so"):
        if extension.name.partition(".")[0] not in UNUSED_IN_TASKS:
            shutil.copy(extension, target / STDLIB / "lib-dynload")
    binary.copy_libraries(target, runtime / "lib", toolchain)

    glibc = next(system.glob("usr/lib/*/libc.so.6")).parent
    for library in glibc.iterdir():
        if binary.GLIBC_LIBRARY.fullmatch(library.name):
            shutil.copy(library, target / "lib")
    loader = next(target.glob("lib/ld-linux*"))
    ignore_preload_file(loader)
    (target / "lib/ld.so").symlink_to(loader.name)


def ignore_preload_file(loader: Path) -> None:
    """Keep a dynamic loader from reading /etc/ld.so.preload, whose libraries need the libc of the task's image.

    glibc has no option for this, so the path in the loader is replaced by an empty one.
    """
    content, path = loader.read_bytes(), b"/etc/ld.so.preload\0"
    if path not in content:
        raise Unavailable(f"{loader.name} does not name /etc/ld.so.preload; build the image on Debian 12")
    loader.write_bytes(content.replace(path, b"\0" + path[1:]))


if __name__ == "__main__":
    run_script(main)
