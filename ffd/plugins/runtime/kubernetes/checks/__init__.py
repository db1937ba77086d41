"""The Kubernetes checks of `ffd doctor`."""
