apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: highwater-controller
spec:
  template:
    metadata:
      annotations:
        # A Prometheus that finds pods by this annotation has no token, and asks addresses that are in no certificate.
        prometheus.io/scrape: "false"
    spec:
      containers:
        - name: highwater
          env:
            - {name: HIGHWATER_SECURITY_INSECURE, value: "false"}
            - {name: HIGHWATER_SECURITY_CERTIFICATE, value: /certificates/tls.crt}
            - {name: HIGHWATER_SECURITY_CERTIFICATE_KEY, value: /certificates/tls.key}
            - {name: HIGHWATER_SECURITY_CLUSTER_CA, value: /certificates/ca.crt}
            - {name: HIGHWATER_NODE_METRICS_TLS, value: "true"}
            - {name: HIGHWATER_NODE_METRICS_TOKEN_FILE, value: /metrics/token}
            # For the readiness probe.
            - {name: HIGHWATER_TLS_CA, value: /certificates/ca.crt}
            - {name: HIGHWATER_TLS_CERTIFICATE, value: /certificates/tls.crt}
            - {name: HIGHWATER_TLS_KEY, value: /certificates/tls.key}
          # /healthz needs no token, and Kubernetes does not verify the certificate.
          startupProbe: {httpGet: {scheme: HTTPS}}
          livenessProbe: {httpGet: {scheme: HTTPS}}
          # Kubernetes' own gRPC probe does not speak TLS.
          readinessProbe:
            grpc: null
            exec: {command: [/highwater, health, "127.0.0.1:9093"]}
          volumeMounts:
            # The container sees the files of its own pod only. Kubernetes does not update files that are mounted one by one, so
            # renewed certificates are used after `kubectl rollout restart`. A mounted directory would become empty instead.
            - {name: certificates, mountPath: /certificates/tls.crt, subPathExpr: $(POD_NAME)/tls.crt, readOnly: true}
            - {name: certificates, mountPath: /certificates/tls.key, subPathExpr: $(POD_NAME)/tls.key, readOnly: true}
            - {name: certificates, mountPath: /certificates/ca.crt, subPathExpr: $(POD_NAME)/ca.crt, readOnly: true}
            # The token is mounted as a directory, so a new one is used without a restart.
            - {name: metrics-token, mountPath: /metrics, readOnly: true}
      volumes:
        - name: metrics-token
          secret:
            secretName: highwater-metrics
            defaultMode: 0440
            items: [{key: token, path: token}]
        - name: certificates
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: highwater-controller-1
                  items:
                    - {key: tls.crt, path: highwater-controller-1/tls.crt}
                    - {key: tls.key, path: highwater-controller-1/tls.key}
                    - {key: ca.crt, path: highwater-controller-1/ca.crt}
              - secret:
                  name: highwater-controller-2
                  items:
                    - {key: tls.crt, path: highwater-controller-2/tls.crt}
                    - {key: tls.key, path: highwater-controller-2/tls.key}
                    - {key: ca.crt, path: highwater-controller-2/ca.crt}
              - secret:
                  name: highwater-controller-3
                  items:
                    - {key: tls.crt, path: highwater-controller-3/tls.crt}
                    - {key: tls.key, path: highwater-controller-3/tls.key}
                    - {key: ca.crt, path: highwater-controller-3/ca.crt}
