# Three brokers: they keep the partitions and serve clients.
# Gives each pod a name, which is where brokers say that they are: clients that talk to leaders use it, and so do the
# brokers among themselves, before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: highwater-brokers
  labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
  ports:
    - {name: clients, port: 9092, targetPort: clients}
    - {name: nodes, port: 9091, targetPort: nodes}
---
# Where gRPC and Kafka clients begin (highwater:9092, or highwater.<namespace>:9092 from elsewhere): any broker that is ready.
apiVersion: v1
kind: Service
metadata:
  name: highwater
  labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
spec:
  selector: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
  ports:
    - {name: clients, port: 9092, targetPort: clients}
---
# Only nodes reach port 9091, where a caller may do everything. That needs a network that enforces NetworkPolicies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: highwater-broker
  labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: clients}, {port: metrics}]
    - ports: [{port: nodes}]
      from: [{podSelector: {matchLabels: {app.kubernetes.io/name: highwater}}}]
---
# With 3 replicas and min.insync.replicas=2, one broker may be away and acks=all is still served. A second one at the same
# time would stop writes (nothing would be lost), so drained machines take one at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: highwater-broker
  labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: highwater-broker
  labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
spec:
  serviceName: highwater-brokers
  replicas: 3
  # Pods are highwater-broker-1, -2 and -3: the number is the broker's id, and goes with the volume.
  ordinals: {start: 1}
  # They need each other to become ready.
  podManagementPolicy: Parallel
  # One after the other, each when the one before is ready and has been for so long: meanwhile
  # its replicas catch up and join the ISR, so that the next one can go.
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9644"
        prometheus.io/path: /metrics
    spec:
      # Leadership moves away and data is flushed first; a node gives up on that after 60 s by itself.
      terminationGracePeriodSeconds: 75
      automountServiceAccountToken: false
      # Else the cluster's services become variables HIGHWATER_..., which look like settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # Two on one machine would be lost together: rather wait for a third machine.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
      containers:
        - name: highwater
          image: highwater
          imagePullPolicy: IfNotPresent
          args: [server]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: HIGHWATER_BROKER_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - {name: HIGHWATER_NODE_ROLES, value: broker}
            - {name: HIGHWATER_BROKER_LISTEN, value: "0.0.0.0:9092"}
            - {name: HIGHWATER_BROKER_ADVERTISED, value: "$(POD_NAME).highwater-brokers.$(POD_NAMESPACE).svc:9092"}
            - {name: HIGHWATER_BROKER_INTERNAL_LISTEN, value: "0.0.0.0:9091"}
            # Without TLS, every pod that reaches port 9092 may do everything. ../kubernetes-tls changes that.
            - {name: HIGHWATER_SECURITY_INSECURE, value: "true"}
            - name: HIGHWATER_BROKER_CONTROLLERS
              value: "highwater-controller-1.highwater-controllers.$(POD_NAMESPACE).svc:9093,\
                highwater-controller-2.highwater-controllers.$(POD_NAMESPACE).svc:9093,\
                highwater-controller-3.highwater-controllers.$(POD_NAMESPACE).svc:9093"
            # Clients may hold as much again (limits.*_bytes_max); the memory below has room for both.
            - {name: HIGHWATER_BROKER_CACHE_BYTES, value: 256MiB}
            - {name: HIGHWATER_NODE_METRICS_LISTEN, value: "0.0.0.0:9644"}
            - {name: HIGHWATER_LOG_FORMAT, value: json}
          ports:
            - {name: clients, containerPort: 9092}
            - {name: nodes, containerPort: 9091}
            - {name: metrics, containerPort: 9644}
          # Recovering many logs after a power loss takes its time, and to be killed in the middle does not help: half an hour.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 5
            failureThreshold: 360
          # Serves once its logs are recovered and it is registered; `highwater health` asks the same.
          readinessProbe:
            grpc: {port: 9092}
            periodSeconds: 5
            timeoutSeconds: 4
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            # No CPU limit: a node that is held back at the wrong moment is taken for dead.
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: broker}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 100Gi}}
