apiVersion: v2
name: ffd
description: A daemon that runs workflows of multi-node GPU tasks
type: application
version: 0.13.0
appVersion: 0.13.0
kubeVersion: ">=1.30.0-0"
