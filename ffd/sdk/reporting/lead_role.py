"""Tell whether this process belongs to the lead role of its gang, which alone sets outputs and saves checkpoints.

This reads the variables itself. After an upgrade, a running task can import it beside an older `ffd.sdk.context`.
"""

from __future__ import annotations

import os

from ffd.errors import Refusal


def is_lead_role() -> bool:
    """Return True in the lead role, and in a task without gang roles."""
    return os.environ.get("FFD_LEAD_ROLE", "") in ("", os.environ.get("FFD_ROLE"))


def require_lead_role(action: str) -> None:
    """Raise `Refusal` in any other gang role. Each role has a rank 0, and they would collide."""
    if not is_lead_role():
        role, lead = os.environ.get("FFD_ROLE", ""), os.environ["FFD_LEAD_ROLE"]
        message = f"the gang role {role} cannot {action}; only {lead}, the first that is not a service, can"
        raise Refusal(message, hint=f'check that ffd.current().role == "{lead}"')
