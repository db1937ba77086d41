"""Track the nodes, their labels and the volumes that they can mount."""
