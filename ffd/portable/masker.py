"""Replace secrets and task tokens in a stream of bytes and in an output file.

`log_masker` builds the filter for a log: a `Masker` for secrets, behind a `TokenMasker` for task tokens. `mask_file`
masks the file $FFD_OUTPUT. A *form* is one way in which a program may print a secret (`spellings`).

The local runtime's log filter and the stack probe load this module without its package, so it may import only the
standard library.
"""

from __future__ import annotations

import codecs
import contextlib
import json
import os
import re
from collections.abc import Iterable, Mapping, MutableMapping, Sequence
from functools import cached_property, lru_cache

MIN_SECRET_CHARS = 6  # Shorter values occur in ordinary text too often to be masked.
KEY_NAMES = "_FFD_KEY_NAMES"  # This variable lists the inherited variables that hold keys, such as HF_TOKEN.
FILE_KEYS = "_FFD_FILE_KEYS"  # This variable has the keys of the task's `.env` files, one on each line.
LOG_MASK = b"***"
OUTPUT_MASK = b"***SECRET***"  # The core discards an output with this text. Must match `outputs.SECRET_MASK`.
# A secret that is a short word, such as `research`, also occurs in ordinary values such as `/data/research/x`. In an
# output it counts unless it is part of a path or a longer name. In JSON, it can follow an escaped line break or tab.
ORDINARY_WORD = r"[A-Za-z][a-z]{,9}"
WHOLE_WORD = r"(?:(?<![\w/.-])|(?<=\\[nt]))%s(?![\w/-]|\.\w)"
_URL_ESCAPE_START = re.compile(rb"%(?=[0-9A-Fa-f]{2})")
# A URL's password, or a token in place of the user's name. Must match `core.key_variables`.
_URL_PASSWORD = re.compile(r"://[^\s/:]*:([^\s/]+)@|https?://(?=[a-z._-]*[A-Z0-9])([\w.=-]{16,}):?@")
_STRING_OR_MASKED_NUMBER = rb'("[^"\\]*(?:\\.[^"\\]*)*")|(?<![\w.+-])(?:[\w.+-]*%s)+[\w.+-]*' % re.escape(OUTPUT_MASK)
TOKEN_ANCHOR_CHARS = 24  # Base64 for `{"iss":"ffd","aud"`, or for `{"aud":["ffd.task"` in the token of a pod
MAX_TOKEN_BYTES = 8 << 10
MAX_OUTPUT_BYTES = 256 << 20  # Far above `limits.output_bytes`, beyond which the outputs are discarded anyway.


def spellings(value: str) -> set[bytes]:
    """Return the forms in which a program is likely to print a secret, or a line of a multi-line secret."""
    forms = set()
    for line in map(str.strip, value.splitlines()):
        if len(line) >= MIN_SECRET_CHARS:
            in_url = re.sub(rb"[^\w.~-]", lambda match: b"%%%02X" % ord(match[0]), os.fsencode(line))
            in_shell_trace = line.replace("'", "'\\''")
            quoted = (json.dumps(line)[1:-1], json.dumps(line, ensure_ascii=False)[1:-1], repr(line)[1:-1])
            forms |= {in_url, *map(os.fsencode, (line, in_shell_trace, *quoted))}
    return forms


def json_strings(value: str) -> list[str]:
    """Return the parts of a secret that a program may print alone: the strings of a JSON object, and URL passwords."""
    strings: list[str] = []

    def collect(pairs: list[tuple[str, object]]) -> None:
        for _, field in pairs:
            strings.extend(each for each in (field if isinstance(field, list) else [field]) if isinstance(each, str))

    with contextlib.suppress(ValueError, RecursionError):
        json.loads(value, object_pairs_hook=collect)
    strings = [string.encode(errors="replace").decode() for string in strings]  # JSON allows unpaired surrogates
    for password in ["".join(groups) for text in (value, *strings) for groups in _URL_PASSWORD.findall(text)]:
        strings += (password, _url_decode(os.fsencode(password)).decode(errors="replace"))
    return strings


def secret_values(env: Mapping[str, str]) -> list[str]:
    """Return the values of the variables that $FFD_SECRET_NAMES lists."""
    return [env[name] for name in env.get("FFD_SECRET_NAMES", "").split(",") if name in env]


def inherited_keys(env: Mapping[str, str]) -> list[str]:
    """Return the values of the variables that `KEY_NAMES` lists. They are masked in the log, but not in outputs."""
    return [env[name] for name in env.get(KEY_NAMES, "").split(",") if name in env]


def take_file_keys(env: MutableMapping[str, str]) -> list[str]:
    """Remove `FILE_KEYS` from `env`, so that the program does not get them, and return them to be masked in the log."""
    return env.pop(FILE_KEYS, "").splitlines()


def log_masker(values: Sequence[str], token: str = "") -> Masker:
    """Build the filter for a log. It also masks fields such as a project's name, which are legitimate in an output.

    With the task's `token`, it also masks task tokens.
    """
    return _LogMasker([*values, *(field for value in values for field in json_strings(value))], TokenMasker(token))


class Masker:
    """A filter that replaces secrets in a stream of bytes, however the stream is split into chunks.

    For the secret `hunter22`, the chunks `key=hun` and `ter22 ok` give `key=` and `*** ok`. The end of a chunk is held
    back only while it could be the start of a secret.

    URL encoders disagree on which characters to escape. Each byte therefore also matches as `%XX`, and a space as `+`.
    """

    def __init__(self, values: Iterable[str], mask: bytes = LOG_MASK) -> None:
        self._forms = sorted({form for value in values for form in spellings(value)}, key=len, reverse=True)
        self._pattern = re.compile(b"|".join(map(re.escape, self._forms)) or rb"(?!)")
        self._has_spaces = any(b" " in form for form in self._forms)
        self._mask = mask
        self._held = b""

    def feed(self, chunk: bytes) -> bytes:
        """Return the masked text that is safe to pass on after receiving `chunk`."""
        if not self._forms:
            return chunk
        data, parts, position = self._held + chunk, [], 0
        undecided = self._partial_match(data, 0)
        pattern = self._pattern_for(data)
        while (match := pattern.search(data, position)) and match.start() < undecided:
            parts += [data[position : match.start()], self._mask]
            position = match.end()
            if position > undecided:
                undecided = self._partial_match(data, position)
        self._held = data[undecided:]
        return b"".join((*parts, data[position:undecided]))

    def finish(self, chunk: bytes = b"") -> bytes:
        """Return the rest of the masked text at the end of the stream."""
        data, self._held = self._held + chunk, b""
        return self._pattern_for(data).sub(self._mask, data)

    def _pattern_for(self, data: bytes) -> re.Pattern[bytes]:
        """Return a pattern that finds every secret in `data`.

        A pattern for URL encodings is slow to compile and to run, so it covers only the forms that `data` may contain.
        """
        if not self._forms or not (_URL_ESCAPE_START.search(data) or (self._has_spaces and b"+" in data)):
            return self._pattern
        decoded = _url_decode(data).replace(b"+", b" ")
        return _url_pattern(tuple(form for form, anchor in self._anchors if anchor in decoded))

    @cached_property
    def _anchors(self) -> list[tuple[bytes, bytes]]:
        """Pair each form with a part of it that remains when any of its encodings is decoded, with `+` as a space.

        Decoding can consume a literal `%` and the next two bytes. That `%` may also be just before the form.
        """
        return [(form, max(form.replace(b"+", b" ").split(b"%"), key=len)[2:]) for form in self._forms]

    def _partial_match(self, data: bytes, start: int) -> int:
        """Return the first index at or after `start` from which the rest of `data` is an incomplete secret."""
        first = len(data)
        for form in self._forms:
            for initial in {spelling[:1] for spelling in _url_spellings(form[0])}:
                index = data.find(initial, max(start, len(data) - 3 * len(form) + 1), first)
                while index >= 0 and not _is_incomplete(data[index:], form):
                    index = data.find(initial, index + 1, first)
                first = first if index < 0 else index
        return first


class TokenMasker:
    """A filter that replaces the signature of each task token in a stream, which leaves the token unusable.

        FFD_TOKEN=eyJraWQi….eyJpc3Mi….***

    A task token is a JWT, whose first two parts are public. They identify the signature before it begins, so this
    filter holds nothing back. All tokens of one issuer begin their claims like the given `token`, so the filter also
    covers a renewed token and the tokens of other tasks.
    """

    def __init__(self, token: str) -> None:
        parts = os.fsencode(token).split(b".")
        self._anchor = b"." + parts[1][:TOKEN_ANCHOR_CHARS] if len(parts) == 3 and parts[1] else b""
        self._recent = b""  # the end of the stream so far, if it may belong to a token

    def feed(self, chunk: bytes) -> bytes:
        """Return `chunk` with the signatures masked."""
        if not self._anchor:
            return chunk
        data = self._recent + chunk
        position = len(self._recent)
        last = data.rfind(self._anchor)
        is_in_token = last >= 0 and len(data) - last <= MAX_TOKEN_BYTES
        self._recent = data[last:] if is_in_token else data[-len(self._anchor) :]
        if last < 0:
            return chunk
        parts = []
        for match in re.finditer(re.escape(self._anchor) + rb"[\w-]*(?=\.([\w-]+))", data):
            start, end = match.span(1)
            if start >= position:
                parts += [data[position:start], LOG_MASK]
            position = max(position, end)
        return b"".join((*parts, data[position:]))


class _LogMasker(Masker):
    def __init__(self, values: Iterable[str], tokens: TokenMasker) -> None:
        super().__init__(values)
        self._tokens = tokens

    def feed(self, chunk: bytes) -> bytes:
        return super().feed(self._tokens.feed(chunk))

    def finish(self, chunk: bytes = b"") -> bytes:
        return super().finish(self._tokens.feed(chunk))


def _url_decode(data: bytes) -> bytes:
    """Decode each `%XX`. Rewriting it as a Python escape is several times faster than `urllib.parse`."""
    escaped = data.replace(b"\\", b"\\\\")
    with contextlib.suppress(UnicodeDecodeError):  # raised for a `%` that starts no escape
        return escaped.replace(b"%", b"\\x").decode("unicode_escape").encode("latin-1")
    return b"\\x".join(_URL_ESCAPE_START.split(escaped)).decode("unicode_escape").encode("latin-1")


@lru_cache(maxsize=64)
def _url_pattern(forms: tuple[bytes, ...]) -> re.Pattern[bytes]:
    """Compile a pattern for every URL encoding of `forms`. Each branch starts with a literal, which `re` finds fast."""
    choices = [b"(?:%s)" % b"|".join(map(re.escape, _url_spellings(byte))) for byte in range(256)]
    branches = (
        re.escape(start) + b"".join(choices[byte] for byte in form[1:])
        for form in forms
        for start in _url_spellings(form[0])
    )
    return re.compile(b"|".join(branches) or rb"\A(?!)")


@lru_cache(maxsize=256)
def _url_spellings(byte: int) -> tuple[bytes, ...]:
    """Return the ways to write a byte in a URL, longest first."""
    plus = [b"+"] if byte == ord(" ") else []
    return tuple(dict.fromkeys((b"%%%02X" % byte, b"%%%02x" % byte, bytes([byte]), *plus)))


def _is_incomplete(text: bytes, form: bytes) -> bool:
    """Return whether more bytes could turn `text` into a spelling of `form`."""
    ends = {0}  # where the spellings of the bytes so far end in `text`
    for byte in form:
        steps = [(end, spelling) for end in ends for spelling in _url_spellings(byte)]
        if any(len(text) - end < len(spelling) and spelling.startswith(text[end:]) for end, spelling in steps):
            return True
        ends = {end + len(spelling) for end, spelling in steps if text.startswith(spelling, end)}
        if not ends:
            break
    return False


def mask_outputs(data: bytes, values: list[str]) -> bytes:
    """Mask the secrets in the content of an output file."""
    words = [value.strip() for value in values if re.fullmatch(ORDINARY_WORD, value.strip())]
    masker = Masker((value for value in values if value.strip() not in words), OUTPUT_MASK)
    lines, is_json = [], data.removeprefix(codecs.BOM_UTF8).lstrip().startswith(b"{")
    for line in data.splitlines(keepends=True):
        if not line.startswith(b"FFD_ARTIFACT_"):  # A masked artifact path would no longer name its file.
            exposed = [word for word in words if re.search((WHOLE_WORD % word).encode(), line)]
            line = (Masker(values, OUTPUT_MASK) if exposed else masker).finish(line)
            if is_json and OUTPUT_MASK in line:  # Without quotes, a masked number would invalidate all other outputs.
                line = re.sub(_STRING_OR_MASKED_NUMBER, lambda match: match[1] or b'"%s"' % OUTPUT_MASK, line)
        lines.append(line)
    return b"".join(lines)


def mask_file(path: str, values: list[str]) -> None:
    """Mask the secrets in an output file, in place."""
    if os.path.isfile(path) and os.path.getsize(path) <= MAX_OUTPUT_BYTES:
        with open(path, "r+b") as file:
            data = file.read()
            masked = mask_outputs(data, values)
            if masked != data:
                file.seek(0)
                file.write(masked)
                file.truncate()
