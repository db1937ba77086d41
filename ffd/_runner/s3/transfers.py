"""The task wrapper's transfers from and to S3, which use the task's own AWS variables. `copier` does the copying."""

from __future__ import annotations

import json
import subprocess
from typing import Any

from ffd.errors import Refusal
from ffd.sdk.context import read_env

S3 = "s3://"
REQUIREMENTS, PYTHON_VERSIONS = ("obstore>=0.12.1,<0.13",), ">=3.11"
# The variables of each obstore setting, in order of precedence.
VARIABLES = {
    "access_key_id": ("AWS_ACCESS_KEY_ID",),
    "secret_access_key": ("AWS_SECRET_ACCESS_KEY",),
    "session_token": ("AWS_SESSION_TOKEN",),
    "region": ("AWS_REGION", "AWS_DEFAULT_REGION"),
    "endpoint": ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
}
MIN_MASKED_CHARS = 6  # shorter values also occur in ordinary text
KEYS_HINT = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the task's `secrets`"


def s3_config(env: dict[str, str], needs_keys: bool) -> dict[str, str]:
    """Return the obstore settings in a task's environment. Raise `Refusal` if keys are missing."""
    config = {name: env[each] for name, variables in VARIABLES.items() for each in variables[::-1] if env.get(each)}
    keys = [name in config for name in ("access_key_id", "secret_access_key")]
    if not all(keys) and (needs_keys or any(keys)):
        raise Refusal("the task has no S3 keys, or only one of the two", hint=KEYS_HINT)
    return config


def copy(python: str, env: dict[str, str], uri: str, path: str, *, is_upload: bool) -> dict[str, Any]:
    """Copy between `uri` and the absolute `path`. After an upload, return the `key`, `size` and `sha256`."""
    return run_copier(python, env, {"uri": uri, "path": path}, is_upload=is_upload)


def run_copier(python: str, env: dict[str, str], request: dict[str, Any], *, is_upload: bool) -> dict[str, Any]:
    config = s3_config(env, is_upload)
    request = {"is_upload": is_upload, "config": config, "retry_s": read_env(env).deadline_s, **request}
    other_variables = {name: value for name, value in env.items() if not name.upper().startswith("AWS_")}
    command = (python, "-I", "-m", "ffd._runner.s3.copier")
    done = subprocess.run(
        command, input=json.dumps(request).encode(), stdout=subprocess.PIPE, env=other_variables, check=False
    )
    if done.returncode:
        raise Refusal(f"the copy ended with status {done.returncode}; see the task's log for details")
    result: dict[str, Any] = json.loads(done.stdout)
    if "error" in result:
        message = result["error"]
        for name in ("access_key_id", "secret_access_key", "session_token"):  # A server's error may repeat them.
            if len(config.get(name, "")) >= MIN_MASKED_CHARS:
                message = message.replace(config[name], "***")
        hint = "" if "access_key_id" in config else f"if the bucket is not public, {KEYS_HINT}"
        raise Refusal(message, code=result["code"], hint=hint)
    return result
