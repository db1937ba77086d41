"""The rules for a command that runs inside a task. A client checks them too if it must first wait for the task."""

from collections.abc import Sequence

from ffd.errors import Refusal

COMMAND_BYTES = 64 << 10  # Kubernetes receives the command in a URL


def check_command(argv: Sequence[str]) -> None:
    """Raise `Refusal` if a command is too long or cannot be started."""
    if sum(len(word.encode(errors="replace")) + 1 for word in argv) > COMMAND_BYTES:
        hint = "pass a long script on standard input"
        raise Refusal(f"the command is longer than {COMMAND_BYTES >> 10} KiB", code="limit", hint=hint)
    if any("\0" in word for word in argv) or (argv and not argv[0]):
        raise Refusal("the command must start with a program's name and must not contain a NUL character")
