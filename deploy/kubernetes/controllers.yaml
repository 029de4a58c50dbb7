# Three controllers: the Raft quorum that decides who leads. Small, and in need of a disk with fast fsyncs.
# Gives each pod a name. Controllers find each other by it before any is ready.
apiVersion: v1
kind: Service
metadata:
  name: highwater-controllers
  labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: controller}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: controller}
  ports:
    - {name: grpc, port: 9093, targetPort: grpc, appProtocol: kubernetes.io/h2c}
---
# Only nodes reach port 9093, where a caller may change all metadata. That needs a network that enforces NetworkPolicies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: highwater-controller
  labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: controller}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: controller}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: metrics}]
    - ports: [{port: grpc}]
      from: [{podSelector: {matchLabels: {app.kubernetes.io/name: highwater}}}]
---
# Of three, two are a majority: drained machines take one at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: highwater-controller
  labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: controller}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: controller}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: highwater-controller
  labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: controller}
spec:
  serviceName: highwater-controllers
  replicas: 3
  # Pods are highwater-controller-1, -2 and -3: the number is the controller's id, and goes with the volume.
  ordinals: {start: 1}
  # They need each other to become ready.
  podManagementPolicy: Parallel
  # One after the other, each when the one before is ready and has been for so long.
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: controller}
  template:
    metadata:
      labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: controller}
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
            matchLabels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: controller}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: controller}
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
            - name: HIGHWATER_CONTROLLER_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - {name: HIGHWATER_NODE_ROLES, value: controller}
            - {name: HIGHWATER_CONTROLLER_LISTEN, value: "0.0.0.0:9093"}
            - {name: HIGHWATER_CONTROLLER_ADVERTISED, value: "$(POD_NAME).highwater-controllers.$(POD_NAMESPACE).svc:9093"}
            # There is no TLS: a NetworkPolicy keeps other pods away. ../kubernetes-tls has certificates.
            - {name: HIGHWATER_SECURITY_INSECURE, value: "true"}
            # Used at the first start only: `highwater cluster add-controller` and `remove-controller` change it.
            - name: HIGHWATER_CONTROLLER_VOTERS
              value: "1@highwater-controller-1.highwater-controllers.$(POD_NAMESPACE).svc:9093,\
                2@highwater-controller-2.highwater-controllers.$(POD_NAMESPACE).svc:9093,\
                3@highwater-controller-3.highwater-controllers.$(POD_NAMESPACE).svc:9093"
            - {name: HIGHWATER_NODE_METRICS_LISTEN, value: "0.0.0.0:9644"}
            - {name: HIGHWATER_LOG_FORMAT, value: json}
          ports:
            - {name: grpc, containerPort: 9093}
            - {name: metrics, containerPort: 9644}
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            failureThreshold: 150
          readinessProbe:
            grpc: {port: 9093}
            periodSeconds: 5
            timeoutSeconds: 4
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            # No CPU limit: a node that is held back at the wrong moment is taken for dead.
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 512Mi}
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
        labels: {app.kubernetes.io/name: highwater, app.kubernetes.io/component: controller}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
