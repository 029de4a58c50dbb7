{{/* The values of the tier, as a map. It is empty for controllers, and without a bucket. */}}
{{- define "highwater.tier" -}}
{{- $tier := (first .).Values.tier }}
{{- if and $tier.bucket (eq (last .) "broker") }}{{ toYaml $tier }}{{ else }}{}{{ end }}
{{- end }}

{{/* The settings of a role that the chart sets, as a map. */}}
{{- define "highwater.settings" -}}
{{- $root := first . }}
{{- $role := last . }}
{{- $hasTls := ne $root.Values.tls.source "none" }}
{{- $host := include "highwater.host" (list $root $role "$(NODE_ID)") }}
{{- $any := ternary "[::]" "0.0.0.0" $root.Values.ipv6 }}
{{- $controllers := list }}
{{- $voters := list }}
{{- range $id := untilStep 1 (int (add1 $root.Values.controllers.replicas)) 1 }}
  {{- $address := print (include "highwater.host" (list $root "controller" $id)) ":9093" }}
  {{- $controllers = append $controllers $address }}
  {{- $voters = append $voters (print $id "@" $address) }}
{{- end -}}
node.roles: {{ $role }}
node.metrics_listen: "{{ $any }}:9644"
log.format: json
{{ $role }}.id: $(NODE_ID)
{{- if $hasTls }}
node.metrics_tls: true
node.metrics_token_file: /metrics/token
security.certificate: /tls/tls.crt
security.certificate_key: /tls/tls.key
security.cluster_ca: /tls/ca.crt
{{- else }}
security.insecure: true
{{- end }}
{{- if eq $role "controller" }}
controller.listen: "{{ $any }}:9093"
controller.advertised: {{ $host }}:9093
controller.voters: {{ join "," $voters }}
controller.data_dir: /data/controller
{{- else }}
broker.listen: "{{ $any }}:9092"
broker.advertised: {{ $host }}:9092
broker.internal_listen: "{{ $any }}:9091"
broker.controllers: {{ join "," $controllers }}
broker.data_dirs: /data/broker
# For `kubectl port-forward`.
node.console_listen: 127.0.0.1:8092
{{- if $hasTls }}
security.protocols: DEFAULT:SASL_SSL{{ if $root.Values.external.enabled }},EXTERNAL:SASL_SSL{{ end }}
security.super_users: User:admin
{{- end }}
{{- $tier := include "highwater.tier" . | fromYaml }}
{{- range $key := list "bucket" "endpoint" "region" }}
{{- with get $tier $key }}
tier.{{ $key }}: {{ quote . }}
{{- end }}
{{- end }}
{{- if $tier.caSecret }}
tier.ca: /tier-ca/ca.crt
{{- end }}
{{- if $root.Values.mirrorSourcesSecret }}
mirror.sources_dir: /mirror-sources
{{- end }}
{{- with $root.Values.external }}
{{- if .enabled }}
kafka.listeners: EXTERNAL://{{ $any }}:9094
kafka.advertised_listeners: {{ print "EXTERNAL://" .host ":" .port | replace "{id}" "$(NODE_ID)" }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The settings of the chart and of the user for a role, as a list of flags. */}}
{{- define "highwater.flags" -}}
{{- $values := get (first .).Values (print (last .) "s") }}
{{- $settings := include "highwater.settings" . | fromYaml }}
{{- include "highwater.merge" (list $settings $values.settings) }}
{{- with get $values.settings "security.super_users" }}
  {{- $_ := set $settings "security.super_users" (print "User:admin," (include "highwater.text" .)) }}
{{- end }}
{{- range $name, $value := $settings }}
- {{ printf "--%s=%s" (regexReplaceAll "[._]" $name "-") (include "highwater.text" $value) | quote }}
{{- end }}
{{- end }}

{{/* The pod template of a role. It must not depend on the number of brokers, or scaling would restart all pods. */}}
{{- define "highwater.nodePod" -}}
{{- $root := first . }}
{{- $role := last . }}
{{- $values := get $root.Values (print $role "s") }}
{{- $hasTls := ne $root.Values.tls.source "none" }}
{{- $tier := include "highwater.tier" . | fromYaml }}
{{- $mirrorSources := and (eq $role "broker") $root.Values.mirrorSourcesSecret }}
{{- $scheme := ternary "HTTPS" "HTTP" $hasTls -}}
metadata:
  labels: {{- include "highwater.selector" . | nindent 4 }}
spec:
  {{- include "highwater.podDefaults" $root | nindent 2 }}
  automountServiceAccountToken: false
  # Leadership moves away and logs are fsynced first. A node gives up on that after 60 s.
  terminationGracePeriodSeconds: 75
  {{- if $root.Values.onePerMachine }}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "highwater.selector" . | nindent 14 }}
  {{- end }}
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {{- include "highwater.selector" . | nindent 10 }}
  {{- if or $tier (eq $values.rackFrom "nodeLabel") }}
  serviceAccountName: {{ include "highwater.name" $root }}-broker
  {{- end }}
  {{- if eq $values.rackFrom "nodeLabel" }}
  initContainers:
    - name: rack
      {{- include "highwater.containerDefaults" $root | nindent 6 }}
      args: [kubernetes, rack, $(MACHINE), --file=/rack/highwater.toml]
      env:
        - {name: MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
      resources: {{ toJson $root.Values.jobs.resources }}
      volumeMounts:
        - {name: rack, mountPath: /rack}
        # The server's container does not get the token.
        - {name: service-account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
  {{- end }}
  containers:
    - name: highwater
      {{- include "highwater.containerDefaults" $root | nindent 6 }}
      # The settings are flags, because the server rejects an unknown flag, and only warns of an unknown variable.
      args:
        - server
        {{- include "highwater.flags" . | trim | nindent 8 }}
      env:
        - {name: NODE_ID, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
        {{- if eq $values.rackFrom "podLabel" }}
        - name: HIGHWATER_BROKER_RACK
          valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
        {{- else if eq $values.rackFrom "nodeLabel" }}
        - {name: HIGHWATER_CONFIG, value: /rack/highwater.toml}
        {{- end }}
        {{- if eq $role "broker" }}
        {{- include "highwater.commandVariables" (list $root "127.0.0.1") | nindent 8 }}
        {{- end }}
      {{- with $tier.credentialsSecret }}
      envFrom:
        - secretRef: {name: {{ quote . }}}
      {{- end }}
      ports:
        - {name: metrics, containerPort: 9644}
        - {name: nodes, containerPort: {{ eq $role "broker" | ternary 9091 9093 }}}
        {{- if eq $role "broker" }}
        - {name: clients, containerPort: 9092}
        {{- if $root.Values.external.enabled }}
        - {name: external, containerPort: 9094}
        {{- end }}
        {{- end }}
      # A node has half an hour to recover its logs after a power loss.
      startupProbe:
        httpGet: {path: /healthz, port: metrics, scheme: {{ $scheme }}}
        periodSeconds: 2
        failureThreshold: 900
      # A node is ready once it has caught up. Rolling updates and evictions of other pods wait for that.
      readinessProbe:
        httpGet: {path: /readyz, port: metrics, scheme: {{ $scheme }}}
        periodSeconds: 2
        timeoutSeconds: 5
      livenessProbe:
        httpGet: {path: /healthz, port: metrics, scheme: {{ $scheme }}}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      {{- if and (eq $role "broker") (semverCompare ">=1.30.0-0" $root.Capabilities.KubeVersion.Version) }}
      # A client that loses its last connection bootstraps again. By then, the Service must no longer lead to this pod.
      lifecycle: {preStop: {sleep: {seconds: 5}}}
      {{- end }}
      resources: {{ toJson $values.resources }}
      volumeMounts:
        - {name: data, mountPath: /data}
        {{- if $hasTls }}
        # Kubernetes updates a mounted directory, unlike a subPath. So renewals need no restart.
        - {name: tls, mountPath: /tls, readOnly: true}
        - {name: metrics, mountPath: /metrics, readOnly: true}
        {{- end }}
        {{- if eq $values.rackFrom "nodeLabel" }}
        - {name: rack, mountPath: /rack, readOnly: true}
        {{- end }}
        {{- if $tier.caSecret }}
        - {name: tier-ca, mountPath: /tier-ca, readOnly: true}
        {{- end }}
        {{- if $mirrorSources }}
        - {name: mirror-sources, mountPath: /mirror-sources, readOnly: true}
        {{- end }}
  {{- if or $hasTls $tier.caSecret $mirrorSources (eq $values.rackFrom "nodeLabel") }}
  volumes:
  {{- end }}
    {{- if $hasTls }}
    - name: tls
      secret: {secretName: {{ include "highwater.secret" (list $root (print $role "Tls")) | quote }}, defaultMode: 0440}
    - name: metrics
      secret: {secretName: {{ include "highwater.secret" (list $root "metrics") | quote }}, defaultMode: 0440}
    {{- end }}
    {{- with $mirrorSources }}
    - name: mirror-sources
      secret: {secretName: {{ quote . }}, defaultMode: 0440}
    {{- end }}
    {{- with $tier.caSecret }}
    - name: tier-ca
      secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
    {{- end }}
    {{- if eq $values.rackFrom "nodeLabel" }}
    - {name: rack, emptyDir: {}}
    - name: service-account
      projected:
        sources:
          - serviceAccountToken: {path: token}
          - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
          - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
    {{- end }}
{{- end }}
