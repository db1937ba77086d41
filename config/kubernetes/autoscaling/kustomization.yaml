# Lets the daemon request nodes from Cluster Autoscaler or Karpenter. See docs/how-to/kubernetes-autoscaling.md.
#   kubectl apply -k config/kubernetes/autoscaling
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [placeholders.yaml, rights.yaml]
