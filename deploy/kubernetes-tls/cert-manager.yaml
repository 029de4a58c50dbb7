# An example for cert-manager: the Secrets of all pods, in the namespace "highwater", whose name is in the host names.
#   kubectl -n highwater apply -f deploy/kubernetes-tls/cert-manager.yaml
# This CA must sign certificates of nodes only, because each of them may do everything.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: highwater-self-signed}
spec: {selfSigned: {}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: highwater-cluster-ca}
spec:
  isCA: true
  commonName: Highwater nodes
  secretName: highwater-cluster-ca
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256}
  issuerRef: {name: highwater-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: highwater-nodes}
spec: {ca: {secretName: highwater-cluster-ca}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: highwater-controller-1}
spec:
  secretName: highwater-controller-1
  commonName: highwater-controller-1
  uris: ["highwater://controller/1"]
  dnsNames: [highwater-controller-1.highwater-controllers.highwater.svc]
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: highwater-nodes}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: highwater-controller-2}
spec:
  secretName: highwater-controller-2
  commonName: highwater-controller-2
  uris: ["highwater://controller/2"]
  dnsNames: [highwater-controller-2.highwater-controllers.highwater.svc]
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: highwater-nodes}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: highwater-controller-3}
spec:
  secretName: highwater-controller-3
  commonName: highwater-controller-3
  uris: ["highwater://controller/3"]
  dnsNames: [highwater-controller-3.highwater-controllers.highwater.svc]
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: highwater-nodes}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: highwater-broker-1}
spec:
  secretName: highwater-broker-1
  commonName: highwater-broker-1
  uris: ["highwater://broker/1"]
  dnsNames: [highwater-broker-1.highwater-brokers.highwater.svc, highwater, highwater.highwater.svc]
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: highwater-nodes}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: highwater-broker-2}
spec:
  secretName: highwater-broker-2
  commonName: highwater-broker-2
  uris: ["highwater://broker/2"]
  dnsNames: [highwater-broker-2.highwater-brokers.highwater.svc, highwater, highwater.highwater.svc]
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: highwater-nodes}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: highwater-broker-3}
spec:
  secretName: highwater-broker-3
  commonName: highwater-broker-3
  uris: ["highwater://broker/3"]
  dnsNames: [highwater-broker-3.highwater-brokers.highwater.svc, highwater, highwater.highwater.svc]
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: highwater-nodes}
