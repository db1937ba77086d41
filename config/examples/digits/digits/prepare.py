"""Split the digits into training, validation and test data: python -m digits.prepare DIRECTORY"""

import json
import sys
from pathlib import Path

import numpy as np
from sklearn.datasets import load_digits


def main(directory: Path) -> None:
    split = json.loads(Path("conf/split.json").read_text())
    images, labels = load_digits(return_X_y=True)
    order = np.random.default_rng(split["seed"]).permutation(len(labels))
    ends = np.cumsum([round(split[name] * len(labels)) for name in ("test", "validation")])
    test, validation, train = np.split(order, ends)
    directory.mkdir(parents=True, exist_ok=True)
    for name, rows in {"train": train, "validation": validation, "test": test}.items():
        np.savez(directory / f"{name}.npz", images=images[rows] / 16, labels=labels[rows])
        print(f"{name}: {len(rows)} images")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
