"""The result of deleting a run."""

import msgspec

__all__ = ["FileRemoval", "Removal"]


class Removal(msgspec.Struct, frozen=True):
    """What happened to a run that a user asked to delete, and what stays.

    Attributes:
        workflow: The run's ID.
        handle: The run's name and number.
        outcome: `deleted`; `archived` if its history and logs moved to the archive; `waiting` if a later sweep will
            delete it; or `planned` for a dry run.
        reason: Why the deletion waits.
        left: The run's directories that still exist after its deletion, because of `used_by` or an error.
        used_by: Up to 100 runs that keep its directory, because a cache hit gave them a file in it.
        cached_count: The number of its cached results, which outlive it.
        own_directory: The user's directory in which its tasks ran, or "". ffd never deletes anything there.
        waiting: Up to 100 runs that wait for its retry, and that its deletion cancels.
    """

    workflow: int
    handle: str
    outcome: str
    reason: str = ""
    left: tuple[str, ...] = ()
    used_by: tuple[str, ...] = ()
    cached_count: int = 0
    own_directory: str = ""
    waiting: tuple[str, ...] = ()


class FileRemoval(msgspec.Struct, frozen=True):
    """The files of some items: what a dry run would delete, or else what could not be deleted.

    Attributes:
        workflow: The run's ID.
        handle: The run's name and number.
        directories: The items' private working directories and checkpoint directories.
        size_bytes: Their size.
        is_partial: Whether counting took too long, so that the real size may be larger.
    """

    workflow: int
    handle: str
    directories: tuple[str, ...] = ()
    size_bytes: int = 0
    is_partial: bool = False
