# Placeholder pods have their own namespace, so that they use none of the tasks' ResourceQuota.
apiVersion: v1
kind: Namespace
metadata:
  name: ffd-autoscaling
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: ffd-placeholder}
value: -5 # below the default of 0, and above the -10 at which Cluster Autoscaler starts to ignore pods
preemptionPolicy: Never
description: Pods that only request nodes for pending ffd tasks.
