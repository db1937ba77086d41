"""Cluster inventory: node capacity, topology, GPU assignment and node health."""
