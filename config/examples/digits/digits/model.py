"""A linear classifier, saved as a matrix with one row per digit: the weight of each pixel, and then the bias."""

import numpy as np


def accuracy(model_path: str, data_path: str) -> float:
    model, data = np.load(model_path), np.load(data_path)
    predicted = (data["images"] @ model[:, :-1].T + model[:, -1]).argmax(axis=1)
    return float((predicted == data["labels"]).mean())
