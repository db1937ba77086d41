{{/*
Shorten `text` to a DNS label of at most `chars` characters that starts with a letter. A hash keeps changed names apart:
"ffd" stays "ffd", and "2024.prod" becomes "ffd-2024-prod-" and six hexadecimal digits.
*/}}
{{- define "ffd.shorten" -}}
{{- if and (regexMatch "^[a-z][a-z0-9-]*$" .text) (le (len .text) .chars) -}}
{{- .text -}}
{{- else -}}
{{- $readable := regexReplaceAll "^([0-9])" (replace "." "-" .text) "ffd-${1}" -}}
{{- printf "%s-%s" (trunc (int (sub .chars 7)) $readable | trimAll "-") (sha256sum .text | trunc 6) -}}
{{- end -}}
{{- end -}}

{{/* The prefix of the release's objects. It leaves room for the suffixes that a StatefulSet adds. */}}
{{- define "ffd.name" -}}
{{- include "ffd.shorten" (dict "text" .Release.Name "chars" 40) -}}
{{- end -}}

{{/*
The setting kubernetes.name: the prefix of task pods, and the value of the labels ffd/owner and ffd/leader. It must be
unique in the cluster, because a daemon looks for this label in all namespaces. The release ffd gets "ffd" in the
namespace ffd, and "ffd-prod-" and a hash in the namespace prod.
*/}}
{{- define "ffd.owner" -}}
{{- $text := ternary .Release.Name (print .Release.Name "." .Release.Namespace) (eq .Release.Name .Release.Namespace) -}}
{{- include "ffd.shorten" (dict "text" $text "chars" 15) -}}
{{- end -}}

{{/* The name of objects outside the release's namespace, which releases in other namespaces must not share. */}}
{{- define "ffd.clusterName" -}}
{{- include "ffd.name" . }}.{{ .Release.Namespace -}}
{{- end -}}

{{- define "ffd.daemonHost" -}}
{{- include "ffd.name" . }}-daemon.{{ .Release.Namespace }}.svc
{{- end -}}

{{- define "ffd.headDomain" -}}
{{- include "ffd.name" . }}-head.{{ .Release.Namespace }}.svc
{{- end -}}

{{/* The host names of the ingress and the gateway route, as a JSON array. */}}
{{- define "ffd.publicHosts" -}}
{{- $hosts := list -}}
{{- range list .Values.ingress .Values.gateway }}{{ if .enabled }}{{ $hosts = append $hosts .host }}{{ end }}{{ end -}}
{{- toJson $hosts -}}
{{- end -}}

{{- define "ffd.hasPostgres" -}}
{{- if or .Values.postgres.dsn .Values.postgres.existingSecret }}true{{ end -}}
{{- end -}}

{{/* The Secrets and claims in use, as a JSON object. */}}
{{- define "ffd.sources" -}}
{{- $name := include "ffd.name" . -}}
{{- $generated := printf "%s-credentials" $name -}}
{{- dict
  "generated" $generated
  "tls" (.Values.tls.existingSecret | default $generated)
  "caKey" (ternary .Values.tls.caKey "ca.crt" (ne .Values.tls.existingSecret ""))
  "tokens" (.Values.tokens.existingSecret | default $generated)
  "keys" (.Values.keys.existingSecret | default $generated)
  "metrics" (.Values.monitoring.tokenSecret | default $generated)
  "policyToken" (.Values.policyTokenSecret | default $generated)
  "settings" (printf "%s-settings" $name)
  "newSettings" (printf "%s-check" $name)
  "state" (.Values.state.existingClaim | default (printf "%s-state" $name))
  "shared" (.Values.sharedVolume.existingClaim | default (printf "%s-shared" $name))
  "checkpoints" (.Values.checkpoints.existingClaim | default (printf "%s-checkpoints" $name))
  | toJson -}}
{{- end -}}

{{/* A description of where the daemon keeps its data. */}}
{{- define "ffd.storage" -}}
{{- $sources := include "ffd.sources" . | fromJson -}}
{{- $database := ternary "Postgres" $sources.state (eq (include "ffd.hasPostgres" .) "true") -}}
{{- $files := ternary $sources.shared "own disk" .Values.sharedVolume.enabled -}}
{{- printf "database: %s, blobs: %s, logs: %s" $database (.Values.blobs.url | default $files | trimSuffix "/") $files -}}
{{- end -}}

{{/* The tenants' namespaces, as a JSON array. This must agree with `tenant_name` in ffd/plugins/support/tenant_policy.py. */}}
{{- define "ffd.tenantNamespaces" -}}
{{- $namespaces := list -}}
{{- range $project := .Values.tenants.projects -}}
  {{- $tenant := replace "/" "--" $project -}}
  {{- if not (and (regexMatch "^[a-z0-9]+([-/][a-z0-9]+)*$" $project) (le (len $tenant) 40)) -}}
    {{- $readable := regexReplaceAll "[^a-z0-9]+" (lower $project) "-" | trunc 21 | trimAll "-" -}}
    {{- $tenant = printf "%s---%s" $readable (sha256sum $project | trunc 16) -}}
  {{- end -}}
  {{- $namespaces = append $namespaces (replace "{tenant}" $tenant $.Values.tenants.namespace) -}}
{{- end -}}
{{- toJson $namespaces -}}
{{- end -}}

{{/* The namespaces in which tasks run, as a JSON array. */}}
{{- define "ffd.taskNamespaces" -}}
{{- include "ffd.tenantNamespaces" . | fromJsonArray | default (list .Release.Namespace) | toJson -}}
{{- end -}}

{{/* The labels that select the daemon's pods, as entries of a YAML flow mapping. */}}
{{- define "ffd.selector" -}}
app.kubernetes.io/name: ffd, app.kubernetes.io/instance: {{ quote .Release.Name }}, app.kubernetes.io/component: daemon
{{- end -}}

{{/*
The labels of every object, as entries of a YAML flow mapping. Select objects other than pods by ffd/release, because
Argo CD may overwrite their app.kubernetes.io/instance.
*/}}
{{- define "ffd.labels" -}}
app.kubernetes.io/name: ffd, app.kubernetes.io/instance: {{ quote .Release.Name }}, app.kubernetes.io/managed-by: {{ quote .Release.Service }}, ffd/release: {{ quote .Release.Name }}
{{- end -}}

{{/* The metadata of the object PREFIX-SUFFIX in the release's namespace. The argument is (list $ "-SUFFIX"). */}}
{{- define "ffd.metadata" -}}
{{- $ := first . -}}
name: {{ print (include "ffd.name" $) (last .) | quote }}
  namespace: {{ quote $.Release.Namespace }}
  labels: { {{- include "ffd.labels" $ -}} }
{{- end -}}

{{/* The annotations of a hook that precedes every installation and upgrade. Lower weights, the argument, come first. */}}
{{- define "ffd.hook" -}}
annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: {{ quote . }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
{{- end -}}

{{/* The annotations of a hook that follows every installation and upgrade. The argument is its weight. */}}
{{- define "ffd.postHook" -}}
{{- include "ffd.hook" . | replace "pre-" "post-" -}}
{{- end -}}

{{/*
The annotations of a hook whose log matters even if it succeeds. Helm prints the log, and the Job stays for other tools.
The argument is (list "pre" WEIGHT) or (list "post" WEIGHT).
*/}}
{{- define "ffd.reportingHook" -}}
annotations:
    helm.sh/hook: {{ first . }}-install,{{ first . }}-upgrade
    helm.sh/hook-weight: {{ last . | quote }}
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
{{- end -}}

{{/* The annotations that keep an object when Helm or Argo CD removes the release. */}}
{{- define "ffd.keep" -}}
annotations: {helm.sh/resource-policy: keep, argocd.argoproj.io/sync-options: "Delete=false,Prune=false"}
{{- end -}}
