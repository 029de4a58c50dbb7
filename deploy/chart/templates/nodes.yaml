{{- $tls := ternary "off" "on" (eq .Values.tls.source "none") }}
{{- /* This finds nothing without a cluster, as with `helm template`. No object depends on it. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (print (include "highwater.name" .) "-broker") }}
{{- if ne (dig "metadata" "annotations" "highwater/tls" $tls $running) $tls }}
  {{- fail (print "an upgrade can't switch TLS " $tls ", because nodes with and without TLS can't talk to each other; keep tls.source as it was") }}
{{- end }}
{{- range $role := list "controller" "broker" }}
{{- $values := get $.Values (print $role "s") }}
{{- $selector := include "highwater.selector" (list $ $role) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "highwater.metadata" (list $ $role (print "-" $role)) | nindent 2 }}
  annotations: {highwater/tls: {{ $tls | quote }}}
spec:
  serviceName: {{ include "highwater.name" $ }}-{{ $role }}s
  replicas: {{ $values.replicas }}
  # The number of a pod is the id of its node, and stays with the volume.
  ordinals: {start: 1}
  # The pods need each other to become ready.
  podManagementPolicy: Parallel
  # Clients get this time to connect to a new pod before the next one stops.
  minReadySeconds: 5
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template: {{- include "highwater.patchedPod" (list (include "highwater.nodePod" (list $ $role)) $values.podTemplate) | nindent 4 }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $values.storage.size }}}}
        {{- with $values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
---
# With three replicas, writes go on while one broker is away. Of three controllers, two are a majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "highwater.metadata" (list $ $role (print "-" $role)) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
{{- if $.Values.networkPolicy }}
---
# A caller may do everything at the port for nodes, so only the pods of this release reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "highwater.metadata" (list $ $role (print "-" $role)) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $selector | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: metrics}, {port: clients}, {port: external}]
    - ports: [{port: nodes}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: highwater, app.kubernetes.io/instance: {{ include "highwater.name" $ | quote }}}
{{- end }}
{{- end }}
{{- $tier := include "highwater.tier" (list . "broker") | fromYaml }}
{{- if or $tier (eq .Values.brokers.rackFrom "nodeLabel") }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "highwater.metadata" (list . "broker" "-broker") | nindent 2 }}
  {{- with $tier.serviceAccountAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
{{- end }}
{{- if eq .Values.brokers.rackFrom "nodeLabel" }}
{{- $clusterWideName := printf "%s-rack.%s" (include "highwater.name" .) .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: {{ $clusterWideName }}}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: {{ $clusterWideName }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $clusterWideName }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "highwater.name" . }}-broker, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
