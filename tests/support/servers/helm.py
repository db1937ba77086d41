"""Helm, from conda-forge."""

from support.servers.lifecycle import from_conda_forge, installed


def program():
    return installed("helm", "bin/helm", lambda directory: from_conda_forge(directory, "kubernetes-helm")) / "bin/helm"
