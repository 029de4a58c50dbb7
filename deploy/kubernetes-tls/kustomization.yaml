# The cluster of ../kubernetes with TLS, users and access control. Each pod needs a Secret of its own name with tls.crt, tls.key and
# ca.crt. docs/guides/deployment.md has the commands that create them, and cert-manager.yaml does the same with cert-manager. All pods
# also need the Secret highwater-metrics, with the token that Prometheus shows.
#   kubectl -n highwater apply -k deploy/kubernetes-tls
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
patches:
  - path: controllers.yaml
  - path: brokers.yaml
