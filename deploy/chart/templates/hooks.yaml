{{- $name := include "highwater.name" . }}
{{- $hasTls := ne .Values.tls.source "none" }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,39}$" $name) }}
  {{- fail "Services are named after the release or fullnameOverride: it must begin with a letter, and may have 40 characters at most and no dot" }}
{{- end }}
{{- if and (contains "/charts/" .Template.BasePath) (not .Values.fullnameOverride) }}
  {{- fail "set fullnameOverride in a subchart: a Service of the parent with the release's name would silently replace the one for clients" }}
{{- end }}
{{- $factor := "broker.internal_topics_replication_factor" }}
{{- if and .Release.IsInstall (lt (int .Values.brokers.replicas) 3) (not (hasKey .Values.brokers.settings $factor)) }}
  {{- fail (print "with fewer than 3 brokers, lower " $factor " in brokers.settings, and controller.default_replication_factor in controllers.settings") }}
{{- end }}
{{- range $role, $other := dict "broker" "controller" "controller" "broker" }}
  {{- range keys (get $.Values (print $role "s")).settings }}
    {{- if hasPrefix (print $other ".") . }}{{ fail (printf "a %s ignores %s; move it to %ss.settings" $role . $other) }}{{ end }}
  {{- end }}
{{- end }}
{{- if and .Values.users (not $hasTls) }}
  {{- fail "users need TLS, and tls.source is none" }}
{{- end }}
{{- $before := "pre-install,pre-upgrade,pre-rollback" }}
{{- $after := "post-install,post-upgrade,post-rollback" }}
{{- $sets := list (print "--broker-set=" $name "-broker") (print "--controller-set=" $name "-controller") "--timeout=60" }}

{{- $secrets := list }}
{{- $secretSteps := list }}
{{- if eq .Values.tls.source "generated" }}
  {{- $secrets = list "ca" "brokerTls" "controllerTls" }}
  {{- $secretSteps = include "highwater.certificateSteps" . | fromYamlArray }}
{{- end }}
{{- if $hasTls }}
  {{- range $secret, $key := dict "admin" "password" "metrics" "token" }}
    {{- $args := list "kubernetes" "token" (include "highwater.secret" (list $ $secret)) (print "--key=" $key) }}
    {{- $secrets = append $secrets $secret }}
    {{- $secretSteps = append $secretSteps (dict "name" $secret "args" $args) }}
  {{- end }}
  {{- $secrets = append $secrets "users" }}
{{- end }}

{{- $annotations := dict "helm.sh/hook" (print $before "," $after) "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{ include "highwater.serviceAccount" (list . "-hooks" $secrets $annotations) }}
{{- $checks := list }}
{{- range $role := list "controller" "broker" }}
  {{- $flags := include "highwater.flags" (list $ $role) | replace "$(NODE_ID)" "1" }}
  {{- $patch := toJson (get $.Values (print $role "s")).podTemplate }}
  {{- /* A hook can't judge settings that depend on the variables of a node's pod. */}}
  {{- if not (or (contains "$(" $flags) (regexMatch `"HIGHWATER_|"envFrom"` $patch)) }}
    {{- $args := concat (list "config" "check" "--config=/dev/null") (fromYamlArray $flags) }}
    {{- /* The hook lacks the brokers' credentials. Each broker checks the bucket when it starts. */}}
    {{- if contains "--tier-bucket=" $flags }}{{ $args = append $args "--offline" }}{{ end }}
    {{- $checks = append $checks (dict "name" (print $role "-settings") "args" $args) }}
  {{- end }}
{{- end }}
{{- with $checks }}
---
# Rejects wrong settings, with which the first new pod would crash until Helm times out.
{{ include "highwater.hook" (list $ "-check" $before 1 .) }}
{{- end }}
---
# Empties the brokers that leave, and rejects another number of controllers.
{{- $counts := list (print "--brokers=" .Values.brokers.replicas) (print "--controllers=" .Values.controllers.replicas) }}
{{- $step := dict "name" "before-scaling" "args" (concat (list "kubernetes" "before-scaling") $counts $sets) "connects" true }}
{{ include "highwater.hook" (list . "-scale" "pre-upgrade,pre-rollback" 2 (list $step)) }}
{{- with $secretSteps }}
---
# Creates the Secrets that are missing, and certificates that name all nodes.
{{ include "highwater.hook" (list $ "-secrets" $before 3 .) }}
{{- end }}
---
# Waits for the pods, unregisters the brokers that have left, updates users and ACLs, and creates topics.
{{- $steps := list (dict "name" "after-scaling" "args" (concat (list "kubernetes" "after-scaling") $sets)) }}
{{- if $hasTls }}
  {{- $usersArgs := list "kubernetes" "users" (include "highwater.secret" (list . "users")) }}
  {{- range $user := .Values.users }}
    {{- $usersArgs = append $usersArgs (print "--keep=" .name) }}
    {{- range .acls }}{{ $usersArgs = append $usersArgs (print "--acl=--allow=User:" $user.name " " .) }}{{ end }}
  {{- end }}
  {{- $steps = append $steps (dict "name" "users" "args" $usersArgs) }}
  {{- $admin := dict "name" "admin" "passwordSecret" (dict "name" (include "highwater.secret" (list . "admin"))) }}
  {{- range $number, $user := prepend .Values.users $admin }}
    {{- $args := list "user" "set-password" .name "--create" "--new-password-file=/user/password" }}
    {{- $steps = append $steps (dict "name" (print "user-" $number) "args" $args "passwordSecret" .passwordSecret) }}
  {{- end }}
{{- end }}
{{- range $number, $topic := .Values.topics }}
  {{- $args := list "topic" "create" .name "--if-not-exists" }}
  {{- with .partitions }}{{ $args = append $args (print "--partitions=" .) }}{{ end }}
  {{- with .replicationFactor }}{{ $args = append $args (print "--replication-factor=" .) }}{{ end }}
  {{- range $config, $value := .configs }}
    {{- $args = append $args (printf "--config=%s=%s" $config (include "highwater.text" $value)) }}
  {{- end }}
  {{- $steps = append $steps (dict "name" (print "topic-" $number) "args" $args) }}
{{- end }}
{{- range $steps }}{{ $_ := set . "connects" true }}{{ end }}
{{ include "highwater.hook" (list . "-setup" $after 1 $steps) }}
