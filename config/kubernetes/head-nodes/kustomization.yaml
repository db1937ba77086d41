# Two daemons on different nodes, with their state in Postgres: one leads, the other stands by.
#   kubectl apply -k config/kubernetes              # first: the namespace and the rights
#   kubectl apply -k config/kubernetes/head-nodes   # needs secrets and an image: docs/how-to/high-availability.md
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: ffd
resources: [../daemon, shared.yaml]
configMapGenerator:
  - {name: ffd-settings, behavior: replace, files: [ffd.toml]}
patches:
  - target: {kind: Deployment, name: ffd-daemon}
    path: two.yaml
    options: {allowKindChange: true}
  - patch: |
      $patch: delete
      apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: ffd-state}
