"""Request a pod's devices through dynamic resource allocation (DRA)."""
