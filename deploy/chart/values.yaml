# docs/guides/kubernetes.md explains how to install, upgrade and scale. values.schema.json rejects unknown names.

# The beginning of all names, called RELEASE below. Empty: the name of the release. A subchart needs it, because its parent
# usually has a Service with that name. Choose it at the installation: another name is another cluster, with new volumes.
fullnameOverride: ""

image:
  # No registry has Highwater. Build the image, and name your own registry here.
  repository: highwater
  # Empty: the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

brokers:
  # An upgrade to a smaller number first moves all replicas away from the brokers that leave. With fewer than 3,
  # lower the settings controller.default_replication_factor and broker.internal_topics_replication_factor, too.
  replicas: 3
  # The source of broker.rack.
  #   podLabel:  the zone that Kubernetes 1.35 and newer copies from the node to its pods. Older versions give no rack.
  #   nodeLabel: an init container reads the zone of the node. This needs a ClusterRole, which the chart creates.
  #   none:      no rack.
  rackFrom: podLabel
  # Any setting of docs/reference/settings.md. A change restarts the pods, one after the other.
  settings: {}
  # A broker divides the memory limit among its budgets.
  # No CPU limit: a node that is throttled at the wrong moment counts as dead.
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 2Gi}
  # Kubernetes rejects a later change. The guide says how to enlarge the volumes.
  storage:
    size: 100Gi
    # Empty: the default storage class.
    className: ""
  # Merged into the template of the pods. Lists whose entries have a name, such as containers, are merged by name:
  #   podTemplate:
  #     spec:
  #       nodeSelector: {disks: ssd}
  #       containers: [{name: highwater, env: [{name: TZ, value: UTC}]}]
  podTemplate: {}

controllers:
  # 1, 3 or 5. This number can't be changed after the installation.
  replicas: 3
  settings: {}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 512Mi}
  storage:
    size: 10Gi
    className: ""
  podTemplate: {}

# The bucket for tiered storage and backups (docs/guides/tiered-storage.md). Other tier.* settings go into brokers.settings.
tier:
  # As in s3://records/prod. Empty: the cluster has no bucket.
  bucket: ""
  # The URL of an S3-compatible server. Empty: AWS.
  endpoint: ""
  region: ""
  # A Secret whose keys become variables of the brokers: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecret: ""
  # For a web identity: annotations of the ServiceAccount RELEASE-broker, as in {eks.amazonaws.com/role-arn: ARN}.
  serviceAccountAnnotations: {}
  # A Secret with ca.crt, the CA of the server's certificate. Empty: the public CAs.
  caSecret: ""

# A Secret with the file NAME.toml for the source of each mirror, and the files that these name (docs/guides/moving-from-kafka.md).
mirrorSourcesSecret: ""

# The pods of the hooks, and of the renewal of certificates.
jobs:
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 256Mi}
  # For example, an annotation that keeps the sidecar of a service mesh out. Each step of a Job has a container, and
  # the entry highwater in containers applies to all of them. Your initContainers run before the steps.
  podTemplate: {}

# true: two brokers, or two controllers, never share a machine, and a pod rather stays Pending.
# false is for trials: the loss of one machine can then lose records.
onePerMachine: true

# The user of all pods. On OpenShift, set all three to null.
podUser:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532

clusterDomain: cluster.local

# Listen on IPv6 as well as on IPv4. A cluster whose pods have only IPv6 addresses needs this.
ipv6: false

# Keeps other pods away from the ports for nodes, if the network enforces NetworkPolicies.
networkPolicy: true

tls:
  # The source of the certificates. Choose it at the installation.
  #   generated:   a hook creates a CA and the certificates, and a CronJob renews them.
  #   certManager: cert-manager does both.
  #   existing:    you provide the two Secrets.
  #   none:        no TLS, no users and no ACLs. Whoever reaches a broker may do everything.
  source: generated
  # The lifetime of the nodes' certificates. They are renewed after two thirds of it.
  days: 365
  # Further names and addresses in the certificate of the brokers.
  extraHosts: []
  # certManager: the issuer, as in {name: nodes, kind: ClusterIssuer}. It must sign nothing but Highwater's nodes.
  # Empty: the chart creates a CA for ten years.
  issuerRef: {}

# The names of Secrets. Empty: the name in the comment. The chart creates those that do not exist.
secrets:
  # RELEASE-ca, with tls.crt and tls.key.
  ca: ""
  # RELEASE-broker-tls and RELEASE-controller-tls, with tls.crt, tls.key and ca.crt.
  brokerTls: ""
  controllerTls: ""
  # RELEASE-admin, with the password of the super user admin.
  admin: ""
  # RELEASE-metrics, with the token that Prometheus sends.
  metrics: ""
  # RELEASE-users, in which a hook lists the users and ACLs that it has created.
  users: ""

# A Service for each broker, for clients outside of Kubernetes. {id} stands for the id of the broker.
external:
  enabled: false
  # NodePort, LoadBalancer or ClusterIP.
  type: NodePort
  # Where clients reach the broker, as in kafka-{id}.example.org. Host or port must contain {id}.
  host: ""
  # With NodePort, this is also the node port.
  port: "3009{id}"
  # The lowest and the highest node port that your Kubernetes allows.
  nodePortRange: [30000, 32767]
  # Of each Service, as in {external-dns.alpha.kubernetes.io/hostname: "kafka-{id}.example.org"}.
  annotations: {}
  # Merged into the spec of each Service, as in {loadBalancerSourceRanges: [192.0.2.0/24], externalTrafficPolicy: Local}.
  serviceSpec: {}

# Objects for the Prometheus Operator.
monitoring:
  serviceMonitor: false
  # A PrometheusRule with Highwater's alerts.
  alerts: false
  # Where your copy of Highwater's repository can be browsed, as in https://git.example.org/highwater/blob/main.
  # The alerts link to their runbooks there. Empty: runbook_url is a path in the repository.
  repositoryUrl: ""
  # The labels by which your Prometheus selects both.
  labels: {}

# Topics to create after each installation and upgrade. A topic that exists stays as it is.
#   - {name: orders, partitions: 6, replicationFactor: 3, configs: {retention.ms: 7d}}
topics: []

# Users to create, with the password in a Secret of yours. Each entry of acls has options of `highwater acl create`,
# without quotes: no shell reads them. A user or an ACL that you remove from this list is deleted.
#   - name: billing
#     passwordSecret: {name: billing, key: password}
#     acls: ["--consumer --topic orders --group billing"]
users: []
