"""Find a run's last tasks, whose outputs ffd shows and compares if the workflow declares no top-level `outputs`."""

from collections.abc import Iterable, Mapping


def final_task_names(needs: Mapping[str, Iterable[str]]) -> list[str]:
    """Return the tasks that no task needs. `needs` has the dependencies of every task outside `finally`."""
    needed = {name for names in needs.values() for name in names}
    return [name for name in needs if name not in needed]
