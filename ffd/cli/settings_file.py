"""Read the daemon's settings file, which --config or FFD_CONFIG names."""

from typing import TYPE_CHECKING

from ffd.errors import Refusal
from ffd.portable.user_files import CONFIG_BYTES, read_limited

if TYPE_CHECKING:
    from ffd.host.config.settings import Settings


def read_settings(config: str | None) -> Settings:
    """Load the settings file `config`, or return the default settings if no file is given."""
    from ffd.host.config import settings

    return settings.load(read_text(config), config) if config else settings.Settings()


def with_personal_defaults(settings: Settings) -> Settings:
    """Adapt settings that come from no file to one person's machine.

    Only a task with a checkpoint can be preempted there. Any other would start again from nothing, and could overwrite
    its own results. Daemons that simulate nodes or manage a cluster keep the usual defaults.
    """
    from msgspec.structs import replace

    daemon = settings.daemon
    if daemon.pretend or daemon.runtime not in ("local", "slurm") or daemon.store == "postgres":
        return settings
    return replace(settings, scheduling=replace(settings.scheduling, preempt="checkpointed"))


def read_text(path: str) -> str:
    """Read the --config file as UTF-8. Raise `Refusal` if it cannot be read or decoded."""
    try:
        return read_limited(path, CONFIG_BYTES).decode()
    except UnicodeDecodeError:
        raise Refusal(f"{path}: the file is not valid UTF-8", hint="save the file as UTF-8", field="--config") from None
    except OSError as error:
        raise Refusal(f"{path}: {error.strerror or error}", field="--config") from None
