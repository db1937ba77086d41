# Additional permissions for kubernetes.gang_backend = "volcano". Apply config/kubernetes first.
#   kubectl apply -k config/kubernetes/volcano
# If each tenant has its own namespace, change `namespace` below and apply this directory once per tenant.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: ffd
resources: [rights.yaml]
