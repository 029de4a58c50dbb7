{{/*
The spec of a Job that runs commands of the binary, one after the other. Takes the end of its service account's name,
and the steps. A step has a name and args. It may have `connects: true`, and a `passwordSecret`.
*/}}
{{- define "highwater.jobSpec" -}}
backoffLimit: 2
# Exit code 2 means that the values are wrong, so a retry can't help.
podFailurePolicy:
  rules:
    # The schema of Kubernetes 1.28 requires the empty list.
    - {action: FailJob, onExitCodes: {operator: In, values: [2]}, onPodConditions: []}
{{- $root := first . }}
{{- $pod := include "highwater.patchedPod" (list (include "highwater.jobPod" .) $root.Values.jobs.podTemplate) | fromYaml }}
{{- /* Each step is a copy of the container highwater, so no shell parses its arguments. The user's init containers run first. */}}
{{- $containers := $pod.spec.initContainers | default list }}
{{- $volumes := $pod.spec.volumes | default list }}
{{- range last . }}
  {{- $container := first $pod.spec.containers | deepCopy }}
  {{- $step := include "highwater.jobStep" (list $root .) | fromYaml }}
  {{- include "highwater.merge" (list $container (omit $step "volumes")) }}
  {{- $containers = append $containers $container }}
  {{- $volumes = concat $volumes ($step.volumes | default list) }}
{{- end }}
{{- $_ := set $pod.spec "initContainers" (initial $containers) }}
{{- $_ := set $pod.spec "containers" (prepend (rest $pod.spec.containers) (last $containers)) }}
{{- $_ := set $pod.spec "volumes" (uniq $volumes) }}
template: {{- toYaml $pod | nindent 2 }}
{{- end }}

{{/* The pod of a Job, without its steps. */}}
{{- define "highwater.jobPod" -}}
{{- $root := first . -}}
metadata:
  labels: {{- include "highwater.selector" (list $root "job") | nindent 4 }}
spec:
  {{- include "highwater.podDefaults" $root | nindent 2 }}
  serviceAccountName: {{ include "highwater.name" $root }}{{ index . 1 }}
  restartPolicy: Never
  containers:
    - name: highwater
      {{- include "highwater.containerDefaults" $root | nindent 6 }}
      resources: {{ toJson $root.Values.jobs.resources }}
{{- end }}

{{/* What a step adds to its container, and the volumes that it needs. */}}
{{- define "highwater.jobStep" -}}
{{- $root := first . }}
{{- $step := last . }}
{{- $volumes := list }}
{{- $mounts := list }}
{{- if and $step.connects (ne $root.Values.tls.source "none") }}
  {{- /* The Secret is optional, so that an upgrade can create it again. */}}
  {{- $secret := dict "secretName" (include "highwater.secret" (list $root "brokerTls")) "optional" true }}
  {{- $volumes = append $volumes (dict "name" "tls" "secret" $secret) }}
  {{- $mounts = append $mounts (dict "name" "tls" "mountPath" "/tls" "readOnly" true) }}
{{- end }}
{{- with $step.passwordSecret }}
  {{- $item := dict "key" (.key | default "password") "path" "password" }}
  {{- $volumes = append $volumes (dict "name" $step.name "secret" (dict "secretName" .name "items" (list $item))) }}
  {{- $mounts = append $mounts (dict "name" $step.name "mountPath" "/user" "readOnly" true) }}
{{- end -}}
name: {{ $step.name }}
args: {{ toJson $step.args }}
{{- if $step.connects }}
env: {{- include "highwater.commandVariables" (list $root (printf "%s.%s.svc" (include "highwater.name" $root) $root.Release.Namespace)) | nindent 2 }}
{{- end }}
{{- if $mounts }}
volumeMounts: {{ toJson $mounts }}
volumes: {{ toJson $volumes }}
{{- end }}
{{- end }}

{{/* The steps that issue or renew the certificates of both roles. */}}
{{- define "highwater.certificateSteps" -}}
{{- range $role := list "controller" "broker" }}
- name: {{ $role }}-certificate
  args:
    - kubernetes
    - certificate
    - {{ include "highwater.secret" (list $ (print $role "Tls")) | quote }}
    - --ca={{ include "highwater.secret" (list $ "ca") }}
    - --{{ $role }}s={{ (get $.Values (print $role "s")).replicas }}
    - --hosts={{ include "highwater.certificateHosts" (list $ $role) }}
    - --days={{ $.Values.tls.days }}
{{- end }}
{{- end }}

{{/*
A service account that may read the release's StatefulSets, and may write some of its Secrets. Takes the end of its
name, the keys of these Secrets in .Values.secrets, and annotations.
*/}}
{{- define "highwater.serviceAccount" -}}
{{- $root := first . }}
{{- $name := print (include "highwater.name" $root) (index . 1) }}
{{- $metadata := print (include "highwater.metadata" (list $root "job" (index . 1))) "\nannotations: " (toJson (last .)) -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ include "highwater.name" $root }}-broker, {{ include "highwater.name" $root }}-controller]
    verbs: [get]
  {{- with index . 2 }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames:
      {{- range . }}
      - {{ include "highwater.secret" (list $root .) | quote }}
      {{- end }}
    verbs: [get, create, patch]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ $root.Release.Namespace | quote }}}
{{- end }}

{{/* A Job that is a hook. Takes the end of its name, its events, its weight and its steps. A failed Job stays. */}}
{{- define "highwater.hook" -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "highwater.metadata" (list (first .) "job" (index . 1)) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ index . 2 }}
    helm.sh/hook-weight: {{ index . 3 | quote }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec: {{- include "highwater.jobSpec" (list (first .) "-hooks" (last .)) | nindent 2 }}
{{- end }}
