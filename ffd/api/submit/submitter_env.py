"""Accept the variables of the user's terminal, which a submission or a retry sends so that its tasks inherit them."""

from collections.abc import Mapping

from msgspec.structs import replace

from ffd.api.access import Access
from ffd.errors import Refusal

MAX_ENV_CHARS = 2 << 20  # By default, Linux starts no program with more.


def with_submitter_env(access: Access, variables: Mapping[str, str]) -> Access:
    """Return `access` with the caller's environment `variables` attached, so that tasks can inherit them.

    The variables are ignored unless the caller is the user who runs the daemon. Raise `Refusal` if they are too large
    or malformed.
    """
    if not variables or not access.is_daemon_user:
        return access
    if sum(len(name) + len(value) for name, value in variables.items()) > MAX_ENV_CHARS:
        message = f"your environment variables have more than {MAX_ENV_CHARS:,} characters"
        raise Refusal(message, code="limit", field="submitter_env", hint="unset the largest ones")
    if any("=" in name or "\0" in name + value for name, value in variables.items()):
        raise Refusal("an environment variable contains a NUL character, or = in its name", field="submitter_env")
    return replace(access, submitter_env=dict(variables))
