apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: ffd-exec}
rules:
  - apiGroups: [""]
    resources: [pods/exec, pods/portforward]
    verbs: [get, create] # a WebSocket request is a `get`, and newer clusters also require `create`
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ffd-exec}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ffd-exec}
subjects: [{kind: ServiceAccount, name: ffd, namespace: ffd}]
