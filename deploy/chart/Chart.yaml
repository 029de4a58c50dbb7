apiVersion: v2
name: highwater
description: A replicated, partitioned log that speaks Kafka's protocol and gRPC
type: application
# Both are the version of Highwater, because the hooks run commands of the binary.
version: 0.7.0
appVersion: 0.7.0
# Ids come from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"
