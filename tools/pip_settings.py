"""Run a command with pip's index settings translated for uv, which reads neither pip.conf nor `PIP_*` variables.

    python tools/pip_settings.py uv pip install ...

`./dev` uses this script before any dependency is installed. The settings are passed in the environment, because URLs
can contain passwords. In an environment without pip, which uv creates, only uv's own settings apply.
"""

import ast
import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

SECTIONS = ("global", "install", ":env:")  # A later section overrides an earlier one.
VARIABLES = {
    "cert": ("SSL_CERT_FILE",),
    "client-cert": ("SSL_CLIENT_CERT",),
    "default-timeout": ("UV_HTTP_TIMEOUT",),
    "extra-index-url": ("UV_EXTRA_INDEX_URL",),
    "find-links": ("UV_FIND_LINKS",),
    "index-url": ("UV_INDEX_URL",),
    "proxy": ("HTTP_PROXY", "HTTPS_PROXY"),
    "retries": ("UV_HTTP_RETRIES",),
    "timeout": ("UV_HTTP_TIMEOUT",),
    "trusted-host": ("UV_INSECURE_HOST",),
}
EMPTY_INDEX = (Path(__file__).resolve().parent / "no-index").as_uri()  # uv has no variable for --no-index.


def read_settings() -> dict[str, str]:
    """Return the settings that `pip install` would use."""
    env = os.environ | {"PIP_QUIET": "0", "PIP_USER": "0"}  # Either would also apply to the listing, and hide settings.
    listing = subprocess.run([sys.executable, "-m", "pip", "config", "list"], env=env, capture_output=True, text=True)
    pairs = [line.partition("=")[::2] for line in listing.stdout.splitlines()]
    return {
        key.removeprefix(f"{section}."): ast.literal_eval(value)
        for section in SECTIONS
        for key, value in pairs
        if key.startswith(f"{section}.") and value != "''"
    }


def uv_environment(settings: Mapping[str, str], environ: Mapping[str, str]) -> dict[str, str]:
    """Return `environ` with the variables for pip's `settings`. Existing `UV_*` variables take precedence."""
    if settings.get("no-index", "").lower() in ("1", "on", "t", "true", "y", "yes"):
        settings = {**settings, "index-url": EMPTY_INDEX, "extra-index-url": ""}
    added = {}
    for name, value in settings.items():
        words = [os.path.expanduser(word) for word in value.split()]
        if name == "find-links":  # pip ignores a missing directory, but uv fails.
            links = [word if "://" in word else os.path.abspath(word) for word in words]
            words = [",".join(link for link in links if "://" in link or os.path.exists(link))]
        elif name in ("timeout", "default-timeout"):
            words = [str(max(1, round(float(value))))]
        if any(words):
            added |= dict.fromkeys(VARIABLES.get(name, ()), " ".join(words))
    if "UV_EXTRA_INDEX_URL" in added:
        added["UV_INDEX_STRATEGY"] = "unsafe-best-match"  # Like pip, search all indexes for the pinned version.
    return {**environ, **added, **{name: value for name, value in environ.items() if name.startswith("UV_")}}


if __name__ == "__main__":
    os.execvpe(sys.argv[1], sys.argv[1:], uv_environment(read_settings(), os.environ))
