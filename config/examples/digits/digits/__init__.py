"""Classify the handwritten digits that come with scikit-learn."""
