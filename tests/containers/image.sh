#!/usr/bin/env bash
# Tests the image's default command, and its stand-ins for Kafka's scripts. run.sh builds the image, and cleans up.
#   tests/containers/run.sh target/release/highwater image
set -euo pipefail
image=${HIGHWATER_IMAGE:?start this test with run.sh} name=$COMPOSE_PROJECT_NAME-dev
fail() { echo "WRONG: $*"; docker logs --tail 20 "$name"; exit 1; }
prints() { # text, command...
  local found
  found=$("${@:2}") || fail "${*:2} has failed"
  [ "$found" = "$1" ] || fail "${*:2} printed '$found', and not '$1'"
}
fails_with() { # text, command...
  local found
  if found=$("${@:2}" 2>&1); then fail "${*:2} has succeeded"; fi
  [[ $found = *"$1"* ]] || fail "${*:2} printed '$found', without '$1'"
}
inside() { docker exec "$name" sh -ec "$*"; }
beside() { docker run --rm --user root --network "$name" --entrypoint /bin/sh "$image" -ec "$*"; }

docker network create --label "com.docker.compose.project=$COMPOSE_PROJECT_NAME" "$name" >/dev/null
docker run -d --name "$name" --network "$name" --user 1000:0 -v /var/lib/kafka/data -e CLUSTER_ID=test-cluster \
  -e KAFKA_AUTHORIZER_CLASS_NAME=StandardAuthorizer -e KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND=true \
  -p 127.0.0.1:19395:9092 -e HIGHWATER_BROKER_ADVERTISED=127.0.0.1:19395 "$image" >/dev/null
until [ "$(docker inspect -f '{{.State.Health.Status}}' "$name")" = healthy ]; do
  [ $SECONDS -lt 60 ] || fail "the container is not healthy in time"
  sleep 0.2
done
prints '' inside ': >/tmp/file; : >/var/lib/kafka/data/file'
prints '' inside 'cd /var/lib/kafka/data/highwater; test -d broker; test -d controller'
inside highwater acl create --brokers localhost --allow User:alice --operation read --topic private >/dev/null

# The host and another container use the same port of the node.
echo hello | timeout 60 kcat -b 127.0.0.1:19395 -t greetings -P || fail "the host can't write"
prints hello beside highwater consume greetings -b "$name:9092" --from-beginning --until-end --format %v

at="--bootstrap-server $name:9092"
beside "kafka-topics.sh $at --create --if-not-exists --topic=orders --partitions 2 --config cleanup.policy=compact"
prints $'greetings\norders' beside "/opt/kafka/bin/kafka-topics.sh --list $at"
prints 'Cluster ID: test-cluster' beside "kafka-cluster.sh cluster-id $at"
prints $'greetings\norders' beside "kafka-topics --list $at"
prints '' inside "kafka-broker-api-versions.sh $at; nc -z -w 2 localhost 9092"
fails_with localhost:1 inside nc -z localhost 1
fails_with localhost:1 inside kafka-broker-api-versions.sh --bootstrap-server localhost:1
fails_with '--delete is not supported' inside "kafka-topics.sh $at --delete --topic orders"
fails_with 'has no security' timeout 60 docker run --rm -e KAFKA_LISTENERS=SASL_SSL://:9092 "$image"
docker rm -fv "$name" >/dev/null
docker network rm "$name" >/dev/null
