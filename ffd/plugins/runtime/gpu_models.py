"""GPU model names, normalized so that a workflow's GPU type means the same on every runtime."""

from __future__ import annotations


def short_model(name: str) -> str:
    """`NVIDIA A100-SXM4-80GB` -> A100, `Tesla T4` -> T4: the first word that holds a digit, up to its first dash."""
    words = [word for word in name.split() if any(letter.isdigit() for letter in word)]
    return words[0].partition("-")[0] if words else name.strip().replace(" ", "-")
