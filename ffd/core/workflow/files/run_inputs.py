"""Give a task the URI of each input that names another run's artifact, such as `run:lm@prod/train/model`.

The API server resolves each such reference once, at submission, and stores it in `Spec.run_inputs`. Only the evaluated
`inputs` have the URI. Everywhere else, such as in a parameter, the reference stays as it was written.
"""

from collections.abc import Mapping

import msgspec

from ffd.core.packed_env import input_uris, pack_input
from ffd.core.spec import RUN_SCHEME, RunInput


def listed_uris(text: str) -> list[str]:
    """Return the strings in an evaluated input, which is one URI or a JSON list."""
    if not text.startswith("["):
        return [text]
    try:
        return msgspec.json.decode(text, type=list[str])
    except msgspec.DecodeError:
        return []


def with_run_inputs(env: dict[str, str], run_inputs: Mapping[str, RunInput]) -> dict[str, str]:
    """Return an evaluated `env` whose inputs have a URI in place of each resolved reference."""
    for path, text in input_uris(env).items():
        if RUN_SCHEME in text:
            env = env | pack_input(path, resolved_input(text, run_inputs))
    return env


def resolved_input(text: str, run_inputs: Mapping[str, RunInput]) -> str:
    """Return an evaluated input with a URI in place of each resolved reference."""
    written = listed_uris(text)
    uris = [run_inputs[each].uri if each in run_inputs else each for each in written]
    if uris == written:
        return text
    return msgspec.json.encode(uris).decode() if text.startswith("[") else uris[0]
