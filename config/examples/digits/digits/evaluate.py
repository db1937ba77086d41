"""Measure a model on the test data: python -m digits.evaluate MODEL"""

import sys

import ffd
from digits.model import accuracy

if __name__ == "__main__":
    result = accuracy(sys.argv[1], "data/test.npz")
    print(f"test accuracy: {result:.3f}")
    ffd.set_output("accuracy", result)
