"""GPU model names, normalized so that a workflow's GPU type means the same on every runtime."""

import re


def short_model(name: str) -> str:
    """Shorten a GPU product name, e.g. `NVIDIA A100-SXM4-80GB` to `A100` or `Tesla T4` to `T4`.

    The result is the first word that contains a digit, up to its first hyphen.
    """
    words = [word for word in name.split() if any(letter.isdigit() for letter in word)]
    return words[0].partition("-")[0] if words else name.strip().replace(" ", "-")


def product_name(name: str) -> str:
    """Join the words of a product name with hyphens, so that a workflow can request it, e.g. `NVIDIA-H100-PCIe`."""
    return "-".join(re.findall("[A-Za-z0-9]+", name))
