{{/* Fail, with all problems at once, if the values are incomplete or would lose data or expose credentials. */}}
{{- define "ffd.check" -}}
{{- $v := .Values -}}
{{- $name := include "ffd.name" . -}}
{{- $hasPostgres := include "ffd.hasPostgres" . -}}
{{- $coldLogs := $v.settings.cold_logs | default dict -}}
{{- $kubernetes := $v.settings.kubernetes | default dict -}}
{{- $notices := $v.notices | default dict -}}
{{- $rules := list
  (list (not $v.image)
    "image is required. Build it with `./dev image`, push it, and pass --set image=REGISTRY/ffd:VERSION")
  (list (hasKey $v.tasks "sidecar")
    "tasks.sidecar is no longer a value, because every pod has the sidecar. Delete it from your values file, and upgrade with that file. If you never set it, use --reset-then-reuse-values")
  (list (eq $name "default")
    "the release must not be named default, because tasks would run with the daemon's service account")
  (list (and (gt (int $v.headNodes) 1) (not $hasPostgres))
    "several head nodes cannot share SQLite. Set postgres.existingSecret or postgres.dsn")
  (list (and $v.postgres.dsn $v.postgres.existingSecret)
    "set only one of postgres.dsn and postgres.existingSecret")
  (list (and $hasPostgres (not $v.blobs.url) (not $v.sharedVolume.enabled))
    "with Postgres, a failover would lose code snapshots, stored artifacts and logs. Set blobs.url or sharedVolume.enabled")
  (list (and $hasPostgres (not $v.sharedVolume.enabled) (eq (toString $coldLogs.store) ""))
    "with Postgres, a failover would lose logs. Set sharedVolume.enabled, or do not clear settings.cold_logs.store")
  (list (and $hasPostgres $v.state.existingClaim)
    "state.existingClaim applies only without Postgres, because each head node gets its own claim")
  (list (and (not $v.blobs.url) (or $v.blobs.endpoint $v.blobs.region $v.blobs.existingSecret))
    "blobs.endpoint, blobs.region and blobs.existingSecret need blobs.url")
  (list (and (not $notices.existingSecret) (or $notices.sender $notices.domain $notices.addresses $notices.caKey $notices.proxy))
    "the values under notices need notices.existingSecret, which has the server's URL")
  (list (and $v.sharedVolume.existingClaim (not $v.sharedVolume.enabled))
    "sharedVolume.existingClaim needs sharedVolume.enabled")
  (list (and $v.checkpoints.existingClaim (not $v.checkpoints.enabled))
    "checkpoints.existingClaim needs checkpoints.enabled")
  (list (and $v.checkpoints.node (or $v.checkpoints.existingClaim (not $v.checkpoints.enabled)))
    "checkpoints.node needs checkpoints.enabled, and does not apply to checkpoints.existingClaim")
  (list (and $v.oidc.bindings (not $v.oidc.issuers))
    "oidc.bindings needs oidc.issuers")
  (list (and $v.tenants.projects (regexMatch (printf "^%s$" (replace "{tenant}" ".+" $v.tenants.namespace)) .Release.Namespace))
    "tenants.namespace must not match the release's namespace, because even an unlisted project could run tasks there. Change one of them")
  (list (and $v.ingress.enabled (not $v.ingress.host))
    "ingress.enabled needs ingress.host")
  (list (hasKey $v.ingress.annotations "nginx.ingress.kubernetes.io/backend-protocol")
    "the two Ingresses need different backend protocols. Remove backend-protocol from ingress.annotations")
  (list (and $v.gateway.enabled (not (and $v.gateway.host $v.gateway.parentRefs)))
    "gateway.enabled needs gateway.host and gateway.parentRefs")
  (list (and $v.gateway.enabled $v.tls.existingSecret (not $v.gateway.caConfigMap))
    "the gateway could not verify the certificate in tls.existingSecret. Set gateway.caConfigMap")
  (list (and $v.monitoring.enabled $v.tokens.existingSecret (not $v.monitoring.tokenSecret))
    "Prometheus needs a token that tokens.existingSecret lists. Set monitoring.tokenSecret")
  (list (and $v.policy $v.tokens.existingSecret (not $v.policyTokenSecret))
    "applying the policy needs an administrator's token that tokens.existingSecret lists. Set policyTokenSecret")
  (list (and $v.policy (kindIs "map" $v.policy) (not (hasKey $v.policy "tenants")))
    "policy has the content of a policy file, so put the tenants under policy.tenants")
  (list (regexMatch `[{,]"(true|false)":` (toJson $v.policy))
    "Helm reads the keys y, n, yes, no, on and off in policy as true and false. Quote them, or use --set-file policy=FILE")
  (list (and (kindIs "string" $v.policy) (not $v.policy))
    "the text of policy is empty. Check its file, or set policy to null to apply no policy")
  (list (and $v.policyFiles (not $v.policy))
    "policyFiles needs policy")
-}}
{{- $problems := list -}}
{{- range $rules }}{{ if first . }}{{ $problems = append $problems (last .) }}{{ end }}{{ end -}}

{{- /* The workflows share a directory with the policy, and a path cannot be both a file and a directory. */ -}}
{{- $files := merge (dict "policy.yaml" "policy") ($v.policyFiles | default dict) -}}
{{- range $path, $_ := $v.policyFiles -}}
  {{- $parts := splitList "/" $path -}}
  {{- if or (eq $path "policy.yaml") (hasPrefix ".." $path) (has ".." $parts) (has "." $parts) (has "" $parts) -}}
    {{- $text := "policyFiles: %q must be a relative path such as llm/nightly.yaml, without . or .., and not policy.yaml" -}}
    {{- $problems = append $problems (printf $text $path) -}}
  {{- end -}}
  {{- range $count := untilStep 1 (len $parts) 1 -}}
    {{- $directory := slice $parts 0 $count | join "/" -}}
    {{- if hasKey $files $directory -}}
      {{- $problems = append $problems (printf "policyFiles: %q is inside the file %q. Rename one of them" $path $directory) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- /* Helm would silently replace the bytes that are not UTF-8, and with them the names of users. */ -}}
{{- $texts := dict "policy" (ternary $v.policy "" (kindIs "string" $v.policy)) -}}
{{- range $path, $text := $v.policyFiles }}{{ $_ := set $texts (printf "policyFiles: %q" $path) $text }}{{ end -}}
{{- range $field, $text := $texts -}}
  {{- if ne (get (dict "text" $text | toJson | fromYaml) "text") $text -}}
    {{- $problems = append $problems (printf "%s must be UTF-8 text without control characters. Convert the file" $field) -}}
  {{- end -}}
{{- end -}}

{{- /* The settings that the chart's objects depend on, each with the value that controls it, if any. */ -}}
{{- $managed := dict
  "daemon" (dict
    "runtime" "" "state_dir" "" "listen" "" "http" "" "advertise" "" "advertise_to_clients" "" "store" "postgres"
    "logs_dir" "sharedVolume" "tls_cert" "tls" "tls_key" "tls" "tls_ca" "tls" "tokens_file" "tokens"
    "token_keys_file" "keys" "secret_keys_file" "keys" "trusted_proxies" "trustedProxies")
  "kubernetes" (dict
    "kubeconfig" "" "context" "" "name" "" "label_leader" "" "namespace" "tenants" "image" "tasks.image"
    "gang_backend" "gangs.backend" "queue" "gangs.queue")
  "postgres" (dict "dsn" "postgres" "dsn_file" "postgres")
  "blobs" (dict "url" "blobs.url" "endpoint" "blobs.endpoint" "region" "blobs.region")
  "oidc" (dict "issuers" "oidc.issuers" "bindings" "oidc.bindings")
-}}
{{- range $table, $keys := $managed -}}
  {{- range $key, $value := $keys -}}
    {{- if hasKey (get $v.settings $table | default dict) $key -}}
      {{- $advice := ternary "Remove it" (printf "Use the value %s instead" $value) (eq $value "") -}}
      {{- $problems = append $problems (printf "the chart sets settings.%s.%s itself. %s" $table $key $advice) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- /* Tasks in the daemon's namespace must not be able to ask for its Secrets, volumes or service account. */ -}}
{{- if not $v.tenants.projects -}}
  {{- $sources := include "ffd.sources" . | fromJson -}}
  {{- $secrets := list $sources.generated $sources.settings $sources.newSettings $sources.tls $sources.tokens
    $sources.keys $sources.metrics $sources.policyToken $v.postgres.existingSecret $v.blobs.existingSecret $v.ingress.tlsSecret
    (include "ffd.noticesSecret" .)
    (ternary (printf "sh.helm.release.v1.%s.v1" .Release.Name) "" (ne $v.postgres.dsn "")) -}}
  {{- $claims := list $sources.state $sources.shared -}}
  {{- range until (int $v.headNodes) }}{{ $claims = append $claims (printf "state-%s-daemon-%d" $name .) }}{{ end -}}
  {{- $accounts := list $name $sources.generated -}}
  {{- if $v.policy }}{{ $accounts = append $accounts (print $name "-rollout") }}{{ end -}}
  {{- /* How a template's `pod` table refers to each kind of object, as a pattern for the JSON before the name. */ -}}
  {{- $podReferences := list
    (list `"secretName":|"secret(Ref|KeyRef)?":\{([^{}]|\{[^{}]*\})*"name":` $secrets)
    (list `"claimName":` $claims)
    (list `"serviceAccount(Name)?":` $accounts)
  -}}
  {{- /* Tasks may share what the operator has added to the daemon's pod, but only if a setting has its exact name. */ -}}
  {{- $namedClaims := list $sources.checkpoints $kubernetes.run_claim $kubernetes.checkpoint_claim -}}
  {{- $namedClaims = concat $namedClaims ($kubernetes.claims | default list | toStrings) -}}
  {{- $addedSecrets := list -}}
  {{- range $v.extraEnv }}{{ $addedSecrets = append $addedSecrets (dig "valueFrom" "secretKeyRef" "name" "" .) }}{{ end -}}
  {{- range $v.extraVolumes -}}
    {{- $addedSecrets = append $addedSecrets (dig "secret" "secretName" "" .) -}}
    {{- range dig "projected" "sources" list . }}{{ $addedSecrets = append $addedSecrets (dig "secret" "name" "" .) }}{{ end -}}
    {{- $claim := dig "persistentVolumeClaim" "claimName" "" . -}}
    {{- if not (has $claim $namedClaims) }}{{ $claims = append $claims $claim }}{{ end -}}
  {{- end -}}
  {{- range $addedSecrets -}}
    {{- if not (has . ($kubernetes.secrets | default list | toStrings)) }}{{ $secrets = append $secrets . }}{{ end -}}
  {{- end -}}
  {{- $requests := list
    (list "settings.kubernetes.secrets" $kubernetes.secrets $secrets)
    (list "settings.kubernetes.claims" $kubernetes.claims $claims)
    (list "settings.kubernetes.run_claim" $kubernetes.run_claim $claims)
    (list "settings.kubernetes.checkpoint_claim" $kubernetes.checkpoint_claim $claims)
    (list "checkpoints.existingClaim" $v.checkpoints.existingClaim $claims)
    (list "settings.kubernetes.service_account" $kubernetes.service_account $accounts)
  -}}
  {{- range $template, $options := $kubernetes.templates -}}
    {{- $field := printf "settings.kubernetes.templates.%s.service_account" $template -}}
    {{- $requests = append $requests (list $field (get ($options | default dict) "service_account") $accounts) -}}
    {{- $field = printf "settings.kubernetes.templates.%s.pod" $template -}}
    {{- range $reference := $podReferences -}}
      {{- range regexFindAll (printf `(%s)"[^"]+` (first $reference)) (get ($options | default dict) "pod" | toJson) -1 -}}
        {{- $requests = append $requests (list $field (splitList `"` . | last) (last $reference)) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
  {{- range $request := $requests -}}
    {{- $patterns := index $request 1 -}}
    {{- range $pattern := ternary $patterns (list $patterns | compact) (kindIs "slice" $patterns) -}}
      {{- $regex := regexQuoteMeta (toString $pattern) | replace "\\{tenant\\}" "[a-z0-9-]+" | replace "\\*" ".*" -}}
      {{- $exposed := list -}}
      {{- range last $request | compact | uniq -}}
        {{- if regexMatch (printf "^%s$" $regex) . }}{{ $exposed = append $exposed . }}{{ end -}}
      {{- end -}}
      {{- if $exposed -}}
        {{- $text := "%s: %q would give tasks the daemon's own %s. Choose other names, or set tenants.projects" -}}
        {{- $problems = append $problems (printf $text (first $request) $pattern (join ", " $exposed)) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- range $kind := list "Deployment" "StatefulSet" -}}
  {{- with lookup "apps/v1" $kind $.Release.Namespace (printf "%s-daemon" $name) -}}
    {{- $problems = concat $problems (include "ffd.upgradeProblems" (list $ .) | fromJsonArray) -}}
  {{- end -}}
{{- end -}}

{{- if $problems }}{{ fail (printf "\n* %s" (join "\n* " $problems)) }}{{ end -}}
{{- end -}}

{{/*
What an existing daemon would lose by this upgrade, as a JSON array. The argument is (list $ DEPLOYMENT_OR_STATEFULSET).
`lookup` finds no daemon when Helm has no access to the cluster.
*/}}
{{- define "ffd.upgradeProblems" -}}
{{- $root := first . -}}
{{- $daemon := printf "%s %s" (last .).kind (last .).metadata.name -}}
{{- $before := (last .).metadata.annotations | default dict -}}
{{- $problems := list -}}

{{- $storage := include "ffd.storage" $root -}}
{{- if ne (dig "ffd/storage" $storage $before) $storage -}}
  {{- $text := "the data would not move from (%s) to (%s). Delete the %s, copy the data, and upgrade again (docs/how-to/helm.md)" -}}
  {{- $problems = append $problems (printf $text (get $before "ffd/storage") $storage $daemon) -}}
{{- end -}}

{{- $sources := include "ffd.sources" $root | fromJson -}}
{{- if and (has $sources.generated (list $sources.keys $sources.tls)) (not (lookup "v1" "Secret" $root.Release.Namespace $sources.generated)) -}}
  {{- $text := "the Secret %s is missing, and new keys would lock out running tasks and stored secrets. Restore it, or delete the %s to accept that" -}}
  {{- $problems = append $problems (printf $text $sources.generated $daemon) -}}
{{- end -}}

{{- $kept := include "ffd.tenantNamespaces" $root | fromJsonArray -}}
{{- $owner := include "ffd.owner" $root -}}
{{- range $namespace := dig "ffd/tenant-namespaces" "[]" $before | fromJsonArray -}}
  {{- if not (has $namespace $kept) -}}
    {{- range get (lookup "v1" "Pod" $namespace "") "items" | default list -}}
      {{- if eq (dig "metadata" "labels" "ffd/owner" "" .) $owner -}}
        {{- $text := "the daemon could no longer stop the tasks in the namespace %s. Cancel them or let them finish before you change tenants" -}}
        {{- $problems = append $problems (printf $text $namespace) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- uniq $problems | toJson -}}
{{- end -}}
