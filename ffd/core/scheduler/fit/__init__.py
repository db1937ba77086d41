"""Choose the nodes of a gang."""
