"""The image from `./dev image` is complete: its programs run in a root file system with nothing else in it."""

import hashlib
import json
import os
import shutil
import subprocess
import tarfile
import zipfile

import pytest
from support.kubernetes import ffd_image
from support.kubernetes.control_plane import NotInstalled
from support.web.installed_pages import FETCH, page_digests

from ffd import __version__
from ffd.plugins.runtime.kubernetes.manifest.pod_command import SHELL

pytestmark = [pytest.mark.full, pytest.mark.skipif(os.geteuid() != 0, reason="chroot needs root")]
EXTRAS = "import aiokafka, asyncpg, clickhouse_connect, kubernetes_asyncio, nats, obstore, redis"
ENTER = 'mount --rbind /dev "$0/dev" && mount -t proc proc "$0/proc" && exec "$@"'


@pytest.fixture(scope="module")
def image(tmp_path_factory):
    """Unpack the image, verify its digests, and return its root directory and its settings."""
    try:
        path = ffd_image.archive()
    except NotInstalled as error:
        pytest.skip(str(error))
    root = tmp_path_factory.mktemp("image")
    root.chmod(0o755)
    with tarfile.open(path) as archive:

        def read(descriptor):
            data = archive.extractfile(f"blobs/{descriptor['digest'].replace(':', '/')}").read()
            assert (f"sha256:{hashlib.sha256(data).hexdigest()}", len(data)) == (
                descriptor["digest"],
                descriptor["size"],
            )
            return data

        manifest = json.loads(read(json.load(archive.extractfile("index.json"))["manifests"][0]))
        for layer in manifest["layers"]:
            subprocess.run(["tar", "-xzpf", "-", "-C", root], input=read(layer), check=True)
        yield root, json.loads(read(manifest["config"]))["config"]
    shutil.rmtree(root)


def run_in(root, user, env, *command):
    for name in ("dev", "proc"):
        (root / name).mkdir(exist_ok=True)
    namespaces = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "sh", "-c", ENTER, root]
    chroot = ["env", "-i", *env, shutil.which("chroot"), f"--userspec={user}", root]
    result = subprocess.run([*namespaces, *chroot, *command], capture_output=True, text=True, timeout=300, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout + result.stderr


def test_the_image_has_all_extras_and_runs_a_workflow_as_any_user(image):
    root, settings = image
    assert __version__ in run_in(root, settings["User"], settings["Env"], *settings["Entrypoint"], "version")
    run_in(root, settings["User"], settings["Env"], "python", "-c", EXTRAS)
    assert "python-workflows" in run_in(root, settings["User"], settings["Env"], "ffd", "docs")
    (root / "tmp/hello.yaml").write_text("tasks: {hello: {run: 'echo sum $(python3 -c \"print(40 + 2)\")'}}")
    assert "sum 42" in run_in(root, "1234:1234", settings["Env"], "ffd", "run", "/tmp/hello.yaml")


def test_a_script_runs_in_bash(image):
    root, settings = image
    script = "echo {1..3}; python3 -c 'raise SystemExit(7)' | tee /dev/null || echo status $?"
    assert run_in(root, "1000:0", settings["Env"], "sh", "-c", SHELL, "sh", script) == "1 2 3\nstatus 7\n"


def test_programs_find_the_driver_that_gke_mounts(image):
    root, settings = image
    for directory in ("lib64", "bin"):
        (root / "usr/local/nvidia" / directory).mkdir(parents=True)
    shutil.copy(root / "usr/lib/libz.so.1", root / "usr/local/nvidia/lib64/libcuda.so.1")
    shutil.copy(root / "usr/bin/bash", root / "usr/local/nvidia/bin/nvidia-smi")
    program = "import ctypes, shutil; ctypes.CDLL('libcuda.so.1'); print(shutil.which('nvidia-smi'))"
    assert run_in(root, "1000:0", settings["Env"], "python3", "-c", program) == "/usr/local/nvidia/bin/nvidia-smi\n"


@pytest.mark.skipif("FFD_IMAGE" not in os.environ, reason="FFD_IMAGE does not name the compiled image")
def test_the_core_is_compiled(image):
    root, settings = image
    assert "compiled core" in run_in(root, settings["User"], settings["Env"], "ffd", "version")


def test_the_daemon_serves_the_web_interface(image):
    root, settings = image
    served = run_in(root, settings["User"], settings["Env"], "python", "-c", FETCH, "ffd", *page_digests())
    assert json.loads(served) == page_digests()


def test_uv_installs_a_plugin_in_the_image(image):
    root, settings = image
    with zipfile.ZipFile(root / "tmp/plugin-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("plugin.py", "print('imported')")
        wheel.writestr("plugin-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: plugin\nVersion: 1\n")
        wheel.writestr("plugin-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("plugin-1.dist-info/RECORD", "")
    install = "uv pip install --python /opt/ffd/bin/python3 /tmp/plugin-1-py3-none-any.whl"
    run_in(root, "0:0", settings["Env"], *install.split())
    assert run_in(root, settings["User"], settings["Env"], "python", "-c", "import plugin") == "imported\n"


def test_the_portable_python_runs_the_sdk_where_there_is_no_libc(image, tmp_path):
    tmp_path.chmod(0o755)
    shutil.copytree(image[0] / "opt/ffd/python", tmp_path / "other place", symlinks=True)
    shutil.copytree(ffd_image.REPOSITORY / "ffd", tmp_path / "sdk/ffd", ignore=shutil.ignore_patterns("__pycache__"))
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/hosts").write_text("127.0.0.9 daemon\n")
    (tmp_path / "etc/ld.so.preload").write_text("/lib/libjemalloc.so.2\n")  # A loader that reads this complains.
    program = """
import os, socket, ssl, subprocess, sys
sys.path.insert(0, "/sdk")
import ffd.runner.wrapper
print(socket.gethostbyname("daemon"), bool(ssl.create_default_context().get_ca_certs()), os.environ["LD_LIBRARY_PATH"])
subprocess.run([sys.executable, "-c", "print('child')"], check=True)
"""
    output = run_in(tmp_path, "1234:1234", ["LD_LIBRARY_PATH=/cuda"], "/other place/bin/python3", "-u", "-c", program)
    assert output == "127.0.0.9 True /cuda\nchild\n"
