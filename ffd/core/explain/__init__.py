"""The checks behind `ffd why`, which explain why an item is pending."""
