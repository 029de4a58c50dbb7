{{- $labels := .Values.monitoring.labels }}
{{- if .Values.monitoring.serviceMonitor }}
{{- range $role := list "controller" "broker" }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "highwater.metadata" (list $ $role (print "-" $role)) | nindent 2 }}
    {{- with $labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "highwater.selector" (list $ $role) | nindent 6 }}
  endpoints:
    - port: metrics
      relabelings:
        # The alerts know the nodes by these names of jobs. The address of a pod changes with each restart.
        - {action: replace, targetLabel: job, replacement: highwater-{{ $role }}s}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- if ne $.Values.tls.source "none" }}
      scheme: https
      tlsConfig:
        serverName: {{ include "highwater.name" $ }}-{{ $role }}s.{{ $.Release.Namespace }}.svc
        ca:
          secret: {name: {{ include "highwater.secret" (list $ (print $role "Tls")) }}, key: ca.crt}
      authorization:
        credentials: {name: {{ include "highwater.secret" (list $ "metrics") }}, key: token}
      {{- end }}
{{- end }}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "highwater.metadata" (list . "alerts" "") | nindent 2 }}
    {{- with $labels }}{{ toYaml . | nindent 4 }}{{ end }}
# alerts.yml is a symbolic link to deploy/prometheus/alerts.yml.
{{- if not (contains "groups:" (.Files.Get "alerts.yml")) }}
  {{- fail "this clone has no symbolic links: copy deploy/prometheus/alerts.yml to deploy/chart/alerts.yml" }}
{{- end }}
{{- $alerts := .Files.Get "alerts.yml" }}
{{- with .Values.monitoring.repositoryUrl }}
  {{- $alerts = replace "runbook_url: " (printf "runbook_url: %s/" (trimSuffix "/" .)) $alerts }}
{{- end }}
spec: {{- $alerts | nindent 2 }}
{{- end }}
