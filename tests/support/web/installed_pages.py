"""Check that an installation of ffd, such as the executable or the image, serves every file of the web interface."""

import hashlib
from pathlib import Path

import ffd

STATIC = Path(ffd.__file__).parent / "api/web/static"
# A program for the installation's Python. It starts a daemon with the command in its first argument, fetches the paths
# in the other arguments, and prints their digests.
FETCH = """
import hashlib, http.client, json, socket, subprocess, sys, tempfile

def fetch(path):
    connection = http.client.HTTPConnection("localhost")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(f"{state}/s")
    connection.request("GET", path)
    return hashlib.sha256(connection.getresponse().read()).hexdigest()

state = tempfile.mkdtemp()
command = [sys.argv[1], "daemon", "run", "--state", state, "--listen", f"unix:{state}/s"]
daemon = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
try:
    log = ""
    while '"loaded"' not in log:
        log += daemon.stdout.readline() or sys.exit(f"the daemon exited: {log}")
    print(json.dumps({path: fetch(path) for path in sys.argv[2:]}))
finally:
    daemon.terminate()
    daemon.communicate()
"""


def page_digests() -> dict[str, str]:
    """Return what FETCH should print."""
    return {
        f"/ui/{path.name}".removesuffix("index.html"): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in STATIC.iterdir()
        if path.suffix != ".ts"
    }
