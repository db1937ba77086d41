{{- /*
The policy is a ConfigMap that the daemon does not mount, so a change restarts nothing. After each installation and
upgrade, two Jobs run in turn:

    rollout   waits until the new daemon is ready; it may read only the daemon's Deployment or StatefulSet
    policy    runs `ffd policy apply`; it has a token for ffd and the CA, and no access to Kubernetes
*/ -}}
{{- if .Values.policy }}
{{- $v := .Values }}
{{- $name := include "ffd.name" . }}
{{- $sources := include "ffd.sources" . | fromJson }}
{{- $policy := $v.policy }}
{{- if kindIs "map" $policy }}{{ $policy = printf "%s\n" (toYaml $policy) }}{{ end }}
{{- $data := dict "policy.yaml" $policy }}
{{- $items := list (dict "key" "policy.yaml" "path" "policy.yaml") }}
{{- range $path, $text := $v.policyFiles }}
  {{- /* A key cannot contain a slash. */ -}}
  {{- $key := printf "%s-%s" (sha256sum $path | trunc 12) (regexReplaceAll "[^A-Za-z0-9._-]" $path "_" | trunc 200) }}
  {{- $_ := set $data $key $text }}
  {{- $items = append $items (dict "key" $key "path" $path) }}
{{- end }}
{{- /* Argo CD does not compare hooks, so these annotations make it sync when only the Job's options have changed. */ -}}
{{- $options := dict "ffd/allow-removals" (toString (not (not $v.policyAllowRemovals))) "ffd/token-secret" $sources.policyToken }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{ include "ffd.metadata" (list . "-policy") }}
  annotations: {{ toJson $options }}
data: {{ toJson $data }}
{{- if not $v.maintenance }}
{{- $workloads := ternary "statefulsets" "deployments" (eq (include "ffd.hasPostgres" .) "true") }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{ include "ffd.metadata" (list . "-rollout") }}
  {{ include "ffd.postHook" 0 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{ include "ffd.metadata" (list . "-rollout") }}
  {{ include "ffd.postHook" 0 }}
rules:
  - {apiGroups: [apps], resources: [{{ $workloads }}], resourceNames: [{{ $name }}-daemon], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{ include "ffd.metadata" (list . "-rollout") }}
  {{ include "ffd.postHook" 0 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-rollout}
subjects: [{kind: ServiceAccount, name: {{ $name }}-rollout, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: batch/v1
kind: Job
metadata:
  {{ include "ffd.metadata" (list . "-rollout") }}
  {{ include "ffd.postHook" 1 }}
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 600
  template:
    {{- $command := list "python3" "-m" "ffd.plugins.runtime.kubernetes.rollout" $workloads (print $name "-daemon") }}
    {{- include "ffd.jobPod" (dict "root" . "name" "rollout" "command" $command "account" (print $name "-rollout")) | nindent 4 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{ include "ffd.metadata" (list . "-policy") }}
  {{ include "ffd.reportingHook" (list "post" 2) }}
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400 # its log has the changes, or the reason for a refusal
  template:
    {{- $command = list "sh" "-c" (.Files.Get "files/apply-policy.sh") "apply-policy" "/etc/ffd-policy/policy.yaml" }}
    {{- if $v.policyAllowRemovals }}{{ $command = append $command "--yes" }}{{ end }}
    {{- include "ffd.jobPod" (dict "root" . "name" "policy" "command" $command
      "env" (list
        (dict "name" "FFD_ADDRESS" "value" (printf "grpcs://%s:7443" (include "ffd.daemonHost" .)))
        (dict "name" "FFD_TOKEN" "valueFrom" (dict "secretKeyRef" (dict "name" $sources.policyToken "key" "admin-token")))
        (dict "name" "FFD_CA" "valueFrom" (dict "secretKeyRef" (dict "name" $sources.tls "key" $sources.caKey))))
      "mounts" (list (dict "name" "policy" "mountPath" "/etc/ffd-policy" "readOnly" true))
      "volumes" (list (dict "name" "policy" "configMap" (dict "name" (print $name "-policy") "items" $items)))) | nindent 4 }}
{{- end }}
{{- end }}
