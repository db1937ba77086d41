"""Fit a logistic regression with one regularization setting."""

import numpy as np
from sklearn.linear_model import LogisticRegression

from digits.model import accuracy


def train(c: float, max_iter: int = 1000) -> dict[str, float]:
    """Write model.npy, and return its accuracy on the validation data."""
    data = np.load("data/train.npz")
    # Weighting all samples by `c` weakens the regularization, like the parameter C before scikit-learn 1.10.
    classifier = LogisticRegression(max_iter=max_iter).fit(data["images"], data["labels"], sample_weight=c)
    np.save("model.npy", np.column_stack([classifier.coef_, classifier.intercept_]))
    return {"accuracy": accuracy("model.npy", "data/validation.npz")}
