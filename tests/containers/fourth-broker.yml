# The broker that compose.sh adds to the cluster of docker-compose.yml. It starts only if a command names it.
services:
  certificates:
    volumes: ["broker-4-certificates:/export/broker-4"]
  broker-4:
    profiles: [fourth-broker]
    image: ${HIGHWATER_IMAGE}
    command: ["server"]
    user: "65532:65532"
    healthcheck: {disable: true}
    stop_grace_period: 75s
    environment:
      HIGHWATER_NODE_ROLES: broker
      HIGHWATER_BROKER_ID: 4
      HIGHWATER_BROKER_LISTEN: 0.0.0.0:9092
      HIGHWATER_BROKER_ADVERTISED: broker-4:9092
      HIGHWATER_BROKER_CONTROLLERS: controller-1:9093,controller-2:9093,controller-3:9093
      HIGHWATER_SECURITY_CERTIFICATE: /certificates/broker-4.pem
      HIGHWATER_SECURITY_CERTIFICATE_KEY: /certificates/broker-4.key
      HIGHWATER_SECURITY_CLUSTER_CA: /certificates/cluster-ca.pem
      HIGHWATER_SECURITY_CLIENT_CA: /certificates/clients-ca.pem
      HIGHWATER_SECURITY_PROTOCOLS: DEFAULT:SASL_SSL
      HIGHWATER_SECURITY_SUPER_USERS: User:admin
    volumes: ["broker-4:/data", "broker-4-certificates:/certificates:ro"]

volumes:
  broker-4:
  broker-4-certificates:
