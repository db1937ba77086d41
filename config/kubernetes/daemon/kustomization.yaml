# Runs a single daemon in the same namespace as its tasks, with its state on a persistent volume.
#   kubectl apply -k config/kubernetes          # apply first, to create the namespace and permissions
#   kubectl apply -k config/kubernetes/daemon   # requires Secrets ffd-tls and ffd-tokens (docs/how-to/kubernetes.md)
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: ffd
resources: [daemon.yaml]
configMapGenerator: # applying changed settings restarts the daemon
  - {name: ffd-settings, files: [ffd.toml]}
images:
  - {name: ffd, newName: registry.example.com/ffd, newTag: 0.13.0} # replace with your image, here and in ffd.toml
