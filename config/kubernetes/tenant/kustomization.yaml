# Creates a tenant's namespace, for use when kubernetes.namespace is a pattern such as "ml-{tenant}". This example is
# for the project research/llm. For another tenant, change `namespace` here or in a copy of this directory.
#   kubectl apply -k config/kubernetes/tenant
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: ml-research--llm
resources: [namespace.yaml, rights.yaml, network.yaml, policy.yaml]
