"""Check the secrets that a submitted workflow names.

The submitter's personal secret takes precedence over the project's, and that over the runtime's own.
"""

from collections.abc import Collection

from ffd.api.access import Access
from ffd.core.key_variables import SUBMITTER
from ffd.core.text import some
from ffd.errors import Refusal
from ffd.plugins.ports import Capabilities
from ffd.plugins.secrets.stored import decrypt_all, find_preferring, personal_names, split_key
from ffd.plugins.secrets.values import value_warning
from ffd.plugins.support import tenant_policy


async def check_secrets(
    access: Access, names: Collection[str], project: str, capabilities: Capabilities
) -> tuple[str, ...]:
    """Raise `Refusal` unless the project can use each NAME/KEY, and return warnings about those that look wrong."""
    names = [name for name in names if not name.startswith(SUBMITTER)]  # `run_keys` checks those from `--env`.
    if not names:
        return ()
    personal = await personal_secrets(access, names, project)
    found = await find_preferring(access.engine.records(), project, names, access.principal.name, personal)
    stored = {split_key(key).name for key in found}
    others = sorted(set(names) - stored)
    if stored and not capabilities.delivers_secrets:
        raise Refusal(
            f"this daemon's runtime cannot pass the stored secret {min(stored)} to tasks",
            code="unsupported",
            field="secrets",
            hint="delete it with `ffd secret rm`, and use the runtime's own secrets",
        )
    for name in others if capabilities.secrets is not None else ():
        try:
            tenant_policy.check_secrets([name], project, capabilities.secrets or ())
        except Refusal as refusal:
            store = f"store it with `ffd secret set {name} --project {project}`, or "
            hint = (store if capabilities.delivers_secrets else "") + refusal.hint
            error = Refusal(refusal.message, code=refusal.code, field=refusal.field, hint=hint)
            raise access.refused(error, project) from None
    warnings = list(await access.engine.secret_warnings(others)) if others else []
    warnings += await _withheld_warnings(access, names, project)
    try:
        values = await decrypt_all(access.engine.secret_keys, found) if found else {}
    except Refusal as refusal:
        return (*warnings, f"tasks will wait for their secrets: {refusal.message}")
    return (*warnings, *filter(None, (value_warning(name, value) for name, value in sorted(values.items()))))


async def personal_secrets(access: Access, names: Collection[str], project: str) -> tuple[str, ...]:
    """Return those `names` for which the run that the caller submits gets the caller's personal secret."""
    if not names or access.withholds_personal_secrets:
        return ()
    return await personal_names(access.engine.records(), project, names, access.principal.name)


async def _withheld_warnings(access: Access, names: Collection[str], project: str) -> tuple[str, ...]:
    """Warn if the caller has personal secrets among `names` that the request's run does not get."""
    if not access.withholds_personal_secrets:
        return ()
    withheld = await personal_names(access.engine.records(), project, names, access.principal.name)
    if not withheld:
        return ()
    return (
        f"the tasks do not get your personal {some(withheld)}, because another user has chosen what they run; "
        "to use it, submit the workflow file yourself",
    )
