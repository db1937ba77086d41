apiVersion: v1
kind: Namespace
metadata:
  name: ffd
  labels:
    # Task pods meet this standard unless kubernetes.user_id is 0 or a template adds privileges.
    pod-security.kubernetes.io/enforce: restricted
