"""The table that decides what ffd does about each error response from the Kubernetes API server.

The first matching rule applies. For example, a 403 response to `POST pods` can mean three things:

    pods "a" is forbidden: exceeded quota: ...            wait until the quota has room
    pods "a" is forbidden: violates PodSecurity ...       fail this task
    pods is forbidden: User "ffd" cannot create ...       no rule matches, so retry and report the daemon as degraded

The last case looks permanent, but a restarting API server responds this way until it has loaded the RBAC rules.
Timeouts, broken connections and credential failures have no response, and are also retried and reported.
"""

import re
from typing import Literal, NamedTuple

Action = Literal[
    "done",  # The request's goal has already been reached.
    "retry",  # A routine error. Repeat the request after a short pause.
    "wait for quota",  # Repeat the request when the namespace's ResourceQuota has room.
    "fail task",  # The cluster will never accept this pod. Other tasks are not affected.
    "degraded",  # Retry with backoff, and report the problem to the operator for as long as it lasts.
]


class Rule(NamedTuple):
    """One row of the table. An empty field matches anything.

    Attributes:
        request: A pattern for the method and resource, such as `POST pods`.
        text: A pattern to search for in `REASON: MESSAGE`.
    """

    request: str
    statuses: tuple[int, ...]
    text: str
    action: Action


DENIED_BY_POLICY = r"admission webhook .* denied the request|ValidatingAdmissionPolicy .* denied request"
REPLACED = r"UID in (the )?precondition|metadata\.uid: Invalid value"  # A newer object has the same name.
RULES = (
    Rule("", (429,), "", "retry"),
    Rule("POST pods|PATCH pods|POST podgroups", (), DENIED_BY_POLICY, "fail task"),  # With any status code.
    Rule("POST .*", (409,), "^AlreadyExists", "done"),
    Rule("DELETE .*|PATCH .*", (404,), "", "done"),
    Rule("DELETE .*|PATCH .*", (409, 422), REPLACED, "done"),
    Rule("", (409,), "", "retry"),  # For example, concurrent requests updated the usage of one ResourceQuota.
    Rule("POST .*", (403,), "status unknown for quota|not yet ready to handle request", "retry"),
    Rule("POST pods", (403,), "exceeded quota: ", "wait for quota"),
    Rule("POST pods", (403,), r'pods "[^"]*" is forbidden: (?!User )', "fail task"),  # A built-in admission plugin.
    Rule("POST pods", (400, 413, 422), "", "fail task"),
)
RESOURCE = re.compile(r"/(?:api|apis/[^/]+)/[^/]+/(?:namespaces/[^/]+/)?([^/?]+)")


def action_for(request: str, status: int, reason: str, message: str) -> Action:
    """Look up what to do about an error response to a request such as `POST pods`."""
    for rule in RULES:
        if (
            (not rule.request or re.fullmatch(rule.request, request))
            and (not rule.statuses or status in rule.statuses)
            and re.search(rule.text, f"{reason}: {message}")
        ):
            return rule.action
    return "degraded"


def request_kind(method: str, path: str) -> str:
    """Return a request's method and resource, e.g. `DELETE pods` for `/api/v1/namespaces/ml/pods/a`."""
    match = RESOURCE.match(path)
    return f"{method} {match[1] if match else path}"
