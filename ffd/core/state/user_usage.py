"""Track what each user's attempts hold in each project, for fair share between users and for `gpus-per-user`.

Nothing here is stored. `Allocations` rebuilds it after a restart.
"""

from collections.abc import Container

from ffd.core.model import AttemptId
from ffd.core.quota.tenant_tree import Tenant, TenantTree
from ffd.core.resources import Amounts, add_amounts


class Account:
    """One user's running work in one project.

    Attributes:
        last_sequence: The admission sequence number of the user's latest attempt, which may have ended.
    """

    __slots__ = ("last_sequence", "usage")

    def __init__(self) -> None:
        self.usage: Amounts = {}
        self.last_sequence = 0


class UserUsage:
    """The accounts of all users.

    Attributes:
        accounts: The accounts by user, and then by the path of the project's tenant.
    """

    __slots__ = ("_charges", "accounts")

    def __init__(self) -> None:
        self.accounts: dict[str, dict[str, Account]] = {}
        self._charges: dict[AttemptId, tuple[Account, Amounts]] = {}

    def find(self, user: str, project: str) -> Account | None:
        by_project = self.accounts.get(user)
        return by_project.get(project) if by_project is not None else None

    def charge(self, attempt: AttemptId, user: str, project: str, usage: Amounts, sequence: int) -> None:
        by_project = self.accounts.setdefault(user, {})
        account = by_project.get(project)
        if account is None:
            account = by_project[project] = Account()
        add_amounts(account.usage, usage, 1)
        account.last_sequence = sequence
        self._charges[attempt] = account, usage

    def discharge(self, attempt: AttemptId) -> None:
        account, usage = self._charges.pop(attempt)
        add_amounts(account.usage, usage, -1)

    def last_sequences(self) -> dict[Account, int]:
        """Return the `last_sequence` of every account, to pass to `restore_sequences` after a dry run."""
        return {each: each.last_sequence for by_project in self.accounts.values() for each in by_project.values()}

    def restore_sequences(self, saved: dict[Account, int]) -> None:
        for by_project in self.accounts.values():
            for account in by_project.values():
                account.last_sequence = saved.get(account, 0)

    def drop_idle(self, pending_projects: Container[str]) -> None:
        """Remove the empty accounts, except in the `pending_projects`, where they still order the users."""
        for user, by_project in list(self.accounts.items()):
            kept = {path: each for path, each in by_project.items() if each.usage or path in pending_projects}
            if kept:
                self.accounts[user] = kept
            else:
                del self.accounts[user]

    def gpus_below(self, user: str, level: Tenant, tree: TenantTree) -> int:
        """Return the GPUs, in thousandths, that a user's attempts hold in `level` and the tenants below it."""
        total = 0
        for project, account in self.accounts.get(user, {}).items():
            if account.usage and level in tree.nodes[project].chain():
                total += account.usage.get("gpus", 0)
        return total
