"""The check of `ffd doctor` for schedules whose stored file an upgrade of ffd has affected."""

from ffd.cli.lifecycle import embedded
from ffd.cli.session import Session, run_async
from ffd.errors import FfdError
from ffd.plugins.ports import Finding
from ffd.portable.contexts import Config


def check_schedules(session: Session, config: Config) -> list[Finding]:
    """Name each schedule that a submission would now refuse, or whose meaning has changed."""

    async def fetch() -> list[Finding]:
        findings = []
        async with session.client(config) as client:
            for listed in await client.schedules():
                page = await client.schedule(listed.name, listed.project)
                hint = f"check {page.filename or 'its file'}, and store it again with `ffd schedule set {page.name}`"
                for warning in page.warnings:
                    findings.append(Finding("schedule", "warn", f"{page.name} in {page.project}: {warning}", hint))
                    hint = ""
        return findings

    try:
        return run_async(fetch) if embedded.is_listening(config.address.text) else []
    except FfdError:  # The check of the daemon reports connection errors.
        return []
