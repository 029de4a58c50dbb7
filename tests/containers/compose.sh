#!/usr/bin/env bash
# Tests the cluster of docker-compose.yml with deploy/compose.tls.yml, under faults. A producer writes and a consumer
# reads all the time. At the end every acknowledged record must be at the offset that the producer was told, once and in
# order. The consumer must have read exactly the same records.
#   tests/containers/run.sh target/release/highwater compose
set -euo pipefail
binary=$(realpath "$1")
cd "$(dirname "$0")/../.."

: "${HIGHWATER_IMAGE:?start this test with run.sh}"
if docker compose version >/dev/null 2>&1; then compose=(docker compose); else compose=(docker-compose); fi
"${compose[@]}" version >/dev/null 2>&1 || { echo "FAILED: a Docker engine runs, but there is no Compose"; exit 1; }

# Unusual ports, so that another cluster on this machine is not in the way.
export COMPOSE_PROJECT_NAME=highwater-test-$$ HIGHWATER_PORT_1=19392 HIGHWATER_PORT_2=19393 HIGHWATER_PORT_3=19394
export CONSOLE_PORT_1=18392 CONSOLE_PORT_2=18393 CONSOLE_PORT_3=18394
work=$(mktemp -d)
# The cluster must not balance itself. Otherwise it could return the partitions that the test moves off a broker before
# the test has seen that they were moved.
export COMPOSE_FILE=docker-compose.yml:deploy/compose.tls.yml:$work/without-balancing.yml
COMPOSE_FILE+=:tests/containers/fourth-broker.yml
{
  echo "services:"
  printf '  controller-%s: {environment: {HIGHWATER_CONTROLLER_AUTO_BALANCE: "false"}}\n' 1 2 3
} >"$work/without-balancing.yml"
writer='' reader=''
finish() {
  code=$?
  trap - EXIT
  touch "$work/enough"
  if [ $code -ne 0 ]; then
    echo "FAILED (exit $code); the end of what Compose and the command line said:"
    tail -n 20 "$work/said" || true
    echo "--- the ends of the nodes' logs:"
    "${compose[@]}" logs --no-color --tail=15 2>&1 | tail -n 100 || true
  fi
  # A network can only be removed when no container uses it.
  ids=$(docker ps -aq --filter "label=com.docker.compose.project=$COMPOSE_PROJECT_NAME")
  [ -z "$ids" ] || xargs docker rm -fv <<<"$ids" >/dev/null 2>&1 || true
  "${compose[@]}" --profile fourth-broker down -v --remove-orphans >/dev/null 2>&1 || true
  [ -z "$writer" ] || wait "$writer" 2>/dev/null || true
  [ -z "$reader" ] || wait "$reader" 2>/dev/null || true
  rm -rf "$work"
  exit $code
}
trap finish EXIT

say() { echo "$(date +%T) $*"; }
fail() { echo "WRONG: $*"; exit 1; }
cli() { "${compose[@]}" run --rm -T cli "$@" 2>>"$work/said"; }
nodes=(controller-1 controller-2 controller-3 broker-1 broker-2 broker-3)
# Prints the container of a service, whether it runs or not.
node() {
  docker ps -aq --filter "label=com.docker.compose.project=$COMPOSE_PROJECT_NAME" \
    --filter "label=com.docker.compose.service=$1" --filter label=com.docker.compose.oneoff=False
}
all_nodes() { for service in "${nodes[@]}"; do node "$service"; done; }
until_true() { # what, seconds, command...
  local what=$1 deadline=$((SECONDS + $2)); shift 2
  until "$@"; do
    [ $SECONDS -lt $deadline ] || fail "not in time: $what"
    sleep 0.2
  done
}
healthy() { [ "$(all_nodes | xargs docker inspect -f '{{.State.Health.Status}}' | grep -c '^healthy$')" = 6 ]; }
# Prints the numeric fields of JSON text as lines: name and number.
numbers() { awk -F: '/^ *"[a-z_]*": [0-9]+,?$/ { gsub(/[ ",]/, ""); print $1, $2 + 0 }'; }
# Prints the leader of partition $1.
leader() {
  cli topic describe orders --output json | numbers \
    | awk -v n="$1" '$1 == "partition" { p = $2 } $1 == "leader" && p == n { found = $2 } END { print found }'
}
other_leads() { local now; now=$(leader 0) && [ -n "$now" ] && [ "$now" != "$1" ]; }
active() {
  cli cluster describe --output json | numbers | awk '$1 == "active_controller" { found = $2 } END { print found }'
}
other_is_active() { local now; now=$(active) && [ -n "$now" ] && [ "$now" != "$1" ]; }
# awk reads all of the output, because the command fails if the pipe is closed early.
all_in_sync() {
  [ "$(cli topic describe orders | awk '$1 == "under-replicated" { found = $2 } END { print found }')" = 0 ]
}
up() {
  local began=$SECONDS
  "${compose[@]}" up -d >>"$work/said" 2>&1
  until_true "all nodes healthy" 60 healthy
  say "$1: up and healthy after about $((SECONDS - began)) s"
}
read_all() { cli consume orders --until-end --format '%p %o %k:%v' | sort -n -k1,1 -k2,2; }

up "first start"

# Checks that the engine applies the limits of docker-compose.yml.
check_container() { # service, container
  local it
  local format='{{.Config.User}} ro={{.HostConfig.ReadonlyRootfs}} drop={{.HostConfig.CapDrop}}'
  format+=' {{.HostConfig.SecurityOpt}} priv={{.HostConfig.Privileged}}'
  it=$(docker inspect -f "$format" "$2")
  [ "$it" = "65532:65532 ro=true drop=[ALL] [no-new-privileges:true] priv=false" ] || fail "$1 runs as: $it"
  format='{{if .HostConfig.Memory}}memory{{end}} {{if .HostConfig.NanoCpus}}cpus{{end}}'
  format+=' {{if .HostConfig.PidsLimit}}pids{{end}} {{index .HostConfig.LogConfig.Config "max-size"}}'
  it=$(docker inspect -f "$format" "$2")
  [ "$it" = "memory cpus pids 10m" ] || fail "$1 has only these limits: $it"
}
for service in "${nodes[@]}"; do
  id=$(node "$service")
  check_container "$service" "$id"
  [ "$(docker inspect -f '{{.Config.StopTimeout}}' "$id")" = 75 ] || fail "$service does not have 75 s to stop"
  users=$(docker top "$id" -eo uid,pid | awk 'NR > 1 { print $1 }' | sort -u)
  [ "$users" = 65532 ] || fail "$service has processes of user $users"
  if docker cp "$0" "$id:/written" >/dev/null 2>&1; then fail "$service has a root directory that can be written"; fi
  keys=$(docker exec "$id" /bin/sh -c 'echo /certificates/*.key')
  [ "$keys" = "/certificates/$service.key" ] || fail "$service has these private keys: $keys"
done
say "containers: not root, read-only, no capabilities, limited resources, only their own keys"

# Connects from this machine through the published ports, with gRPC and with Kafka's protocol, as
# docs/guides/deployment.md says.
at=$("${compose[@]}" port broker-1 19092)
[ "$at" = "127.0.0.1:$HIGHWATER_PORT_1" ] || fail "broker-1's port is open to others than this machine: $at"
docker cp "$(node broker-1):/certificates/cluster-ca.pem" "$work/" >/dev/null
echo 'correct-horse' | cli user create admin >/dev/null || fail "no user can be created"
from_host() { HIGHWATER_PASSWORD=correct-horse "$binary" "$@" -b "$at" --tls-ca "$work/cluster-ca.pem" --user admin; }
kafka=(kcat -b "$at" -X security.protocol=SASL_SSL -X ssl.ca.location="$work/cluster-ca.pem"
  -X sasl.mechanism=SCRAM-SHA-512 -X sasl.username=admin -X sasl.password=correct-horse)
from_host topic create greetings --partitions 6 >/dev/null
printf '%s\n' {1..60} | from_host produce greetings >/dev/null
[ "$("${kafka[@]}" -t greetings -C -o beginning -e -q | sort -n | tr '\n' ' ')" = "$(echo {1..60}) " ] ||
  fail "kcat reads other records"
rejects() { # what, command...
  local what=$1; shift
  if "$@" >>"$work/said" 2>&1; then fail "a broker serves $what"; fi
}
rejects "a client without TLS" "$binary" topic list -b "$at" --timeout 3
rejects "a client that has not authenticated" "$binary" topic list -b "$at" --tls-ca "$work/cluster-ca.pem"
rejects "a Kafka client without TLS" kcat -b "$at" -L -m 3
rejects "a Kafka client that has not authenticated" \
  kcat -b "$at" -L -m 3 -X security.protocol=SSL -X ssl.ca.location="$work/cluster-ca.pem"
console_status() {
  curl -s -m 30 -o /dev/null -w '%{http_code}' --cacert "$work/cluster-ca.pem" "$@" "https://127.0.0.1:$CONSOLE_PORT_1"
}
[ "$(console_status)" = 401 ] || fail "the console does not ask for a password"
[ "$(console_status -u admin:correct-horse)" = 200 ] || fail "the console rejects the user"
say "clients on this machine need TLS and a password"

# Prints the number of nodes whose metrics are in a debug bundle.
nodes_with_metrics() { # further options...
  cli debug bundle --output /data/bundle "$@" |
    awk '$1 ~ /^metrics\// && $2 ~ /^[0-9]/ { found++ } END { print found + 0 }'
}
all_metrics=(--metrics "$(printf '%s:9644\n' "${nodes[@]}" | paste -sd, -)")
has_all_metrics() {
  [ "$(nodes_with_metrics "${all_metrics[@]}" --metrics-token-file /certificates/metrics.token)" = 6 ]
}
until_true "the metrics of all nodes, with the token" 60 has_all_metrics
[ "$(nodes_with_metrics "${all_metrics[@]}")" = 0 ] || fail "a node serves its metrics without the token"
say "metrics need TLS and the token"

cli topic create orders --partitions 3 >/dev/null
# Writes records with keys, so that their order can be checked: key n % 10, value n. Stops once the file `enough`
# exists.
produce() {
  local n=0
  until [ -e "$work/enough" ]; do
    for _ in {1..50}; do n=$((n + 1)); echo "k$((n % 10)):$n"; done
    sleep 0.02
  done | tee "$work/input" | cli produce orders --key-separator : --timeout 120 --report
}
produce >"$work/reported" &
writer=$!
# Reads until it is sent SIGINT, the signal of Ctrl-C.
"${compose[@]}" run --rm -T --name "$COMPOSE_PROJECT_NAME-reader" cli consume orders --format '%p %o %k:%v' \
  >"$work/live" 2>>"$work/said" &
reader=$!

victim=$(leader 0); id=$(node "broker-$victim")
docker kill -s KILL "$id" >/dev/null
began=$SECONDS
until_true "a new leader after kill -9" 30 other_leads "$victim"
say "kill -9 of broker-$victim: another leads after about $((SECONDS - began)) s"
docker start "$id" >/dev/null
until_true "all in sync again" 60 all_in_sync

victim=$(leader 0); id=$(node "broker-$victim")
docker pause "$id" >/dev/null
until_true "a new leader after the pause" 30 other_leads "$victim"
say "pause of broker-$victim: another leads"
docker unpause "$id" >/dev/null
until_true "all in sync again" 60 all_in_sync

victim=$(leader 0); id=$(node "broker-$victim")
docker network disconnect "${COMPOSE_PROJECT_NAME}_default" "$id"
until_true "a new leader after the cut" 30 other_leads "$victim"
say "broker-$victim off the network: another leads"
docker network connect --alias "broker-$victim" "${COMPOSE_PROJECT_NAME}_default" "$id"
until_true "all in sync again" 60 all_in_sync

victim=$(active); id=$(node "controller-$victim")
docker kill -s KILL "$id" >/dev/null
began=$SECONDS
until_true "another active controller" 30 other_is_active "$victim"
say "kill -9 of controller-$victim: another is active after about $((SECONDS - began)) s"
cli topic create while-one-is-away --partitions 1 >/dev/null ||
  fail "no topic can be created while a controller is away"
docker start "$id" >/dev/null
until_true "all nodes healthy" 60 healthy
until_true "all in sync again" 60 all_in_sync

# Kills all nodes simultaneously. Acknowledged records are on the disks.
all_nodes | xargs docker kill -s KILL >/dev/null
all_nodes | xargs docker start >/dev/null
until_true "all nodes healthy after kill -9 of all" 60 healthy
until_true "all in sync again" 60 all_in_sync
say "kill -9 of all simultaneously: all are back"

# Moves all partitions off a broker. It deletes its copies, and then gets new ones.
victim=$(leader 0)
others=$(printf '%s\n' 1 2 3 | grep -vx "$victim" | paste -sd, -)
no_moves() { [ "$(cli cluster moves)" = "no reassignments in progress" ]; }
began=$SECONDS
cli topic move orders --to "$others" >/dev/null || fail "the partitions can't be moved to brokers $others"
until_true "no partition on broker-$victim" 30 no_moves
until_true "a leader among brokers $others" 10 other_leads "$victim"
cli topic move orders --to 1,2,3 >/dev/null ||
    fail "the partitions can't be moved back to broker-$victim"
until_true "new copies on broker-$victim" 60 no_moves
until_true "all in sync again" 60 all_in_sync
say "all partitions moved off broker-$victim and back within $((SECONDS - began)) s"

# The same as `cli`, but in the container of a broker. That saves the time to create a container.
cli_in_broker() {
  docker exec -e HIGHWATER_PASSWORD=correct-horse "$(node broker-1)" /highwater "$@" --user admin 2>>"$work/said"
}
# Prints the line of broker $1 in the list of brokers, or nothing. Fails if the cluster does not respond.
broker_line() { cli_in_broker cluster describe | awk -v address="broker-$1:9092" '$2 == address'; }
broker_is() { local line; line=$(broker_line "$1") && [[ $line =~ $2 ]]; } # id, pattern
leads() { [ "$(leader 0)" = "$1" ]; }
# Waits until the reader has 500 records more, so that the load has run in the current state of the cluster.
load_goes_on() {
  local wanted=$(($(wc -l <"$work/live") + 500))
  reader_has_them() { [ "$(wc -l <"$work/live")" -ge "$wanted" ]; }
  until_true "records $1" 60 reader_has_them
}

# Drains a broker. It keeps its replicas, and leads none of them.
began=$SECONDS
victim=$(leader 0)
cli_in_broker cluster drain "$victim" >/dev/null || fail "broker-$victim can't be drained"
until_true "no leaders on broker-$victim, and still replicas" 30 broker_is "$victim" 'drained, online.*  0  +[1-9]'
load_goes_on "while broker-$victim is drained"
cli_in_broker cluster undrain "$victim" >/dev/null || fail "broker-$victim can't be undrained"
say "broker-$victim drained and undrained within $((SECONDS - began)) s"

# Adds a broker, which gets a replica of a partition and then leads it.
began=$SECONDS
"${compose[@]}" run --rm -T certificates certificates --dir /data --broker 4@broker-4 >>"$work/said" 2>&1
"${compose[@]}" up -d --no-deps broker-4 >>"$work/said" 2>&1
until_true "broker-4 online" 60 broker_is 4 'online'
cli_in_broker topic move orders --partition 0 \
  --to "4,$(printf '%s\n' 1 2 3 | grep -vx "$victim" | paste -sd, -)" >/dev/null ||
  fail "no partition can be moved to broker-4"
until_true "a copy on broker-4" 60 no_moves
cli_in_broker topic elect-leaders orders >/dev/null || fail "the preferred leaders can't be elected"
until_true "broker-4 leads" 30 leads 4
load_goes_on "while broker-4 leads"
say "broker-4 has joined, and leads, within $((SECONDS - began)) s"

# Removes that broker. Its replica can only go to the broker that was drained.
began=$SECONDS
# remove-broker gives no replicas to a disk that is more than 85 % full, and the brokers have the disk of this machine.
full=$(cli_in_broker cluster describe --output json | numbers \
  | awk '$1 == "free_bytes" { free = $2 } $1 == "total_bytes" { total = $2 }
      END { print int(100 - 100 * free / total) }')
if [ "$full" -ge 84 ]; then
  say "the disk of this machine is $full % full, so the replica of broker-4 is moved by hand"
  cli_in_broker topic move orders --partition 0 --to 1,2,3 >/dev/null ||
    fail "the partition can't be moved off broker-4"
  until_true "no copy on broker-4" 60 no_moves
fi
id=$(node broker-4)
docker stop "$id" >/dev/null
[ "$(docker inspect -f '{{.State.ExitCode}}' "$id")" = 0 ] || fail "broker-4 did not shut down cleanly"
cli_in_broker cluster remove-broker 4 --yes >>"$work/said" || fail "broker-4 can't be removed"
broker_is 4 '^$' || fail "broker-4 is still in the list of brokers"
docker rm "$id" >/dev/null
until_true "all in sync again" 60 all_in_sync
load_goes_on "without broker-4"
say "broker-4 removed within $((SECONDS - began)) s"

touch "$work/enough"
writer_ended() { ! kill -0 "$writer" 2>/dev/null; }
until_true "the writer ends" 150 writer_ended
wait $writer || { writer=''; tail -n 3 "$work/reported"; fail "the writer failed"; }
writer=''
lines=$(wc -l <"$work/input")
live_has_all() { [ "$(wc -l <"$work/live")" -ge "$lines" ]; }
until_true "the reader has read all" 60 live_has_all
docker kill -s INT "$COMPOSE_PROJECT_NAME-reader" >/dev/null
reader_ended() { ! kill -0 "$reader" 2>/dev/null; }
until_true "the reader ends by a signal" 20 reader_ended
reader=''

read_all >"$work/read"
# Line by line, the report has partition and offset of each line of the input.
paste -d' ' <(awk '{ print $1, $2 }' "$work/reported") "$work/input" | sort -n -k1,1 -k2,2 >"$work/promised"
same() { # what, wanted, found
  cmp -s "$2" "$3" && return
  echo "$1: $(wc -l <"$2") records were to be there, $(wc -l <"$3") are; wanted < > found, partition, offset, record:"
  diff "$2" "$3" | head -n 20
  exit 1
}
same "the log is not what was acknowledged" "$work/promised" "$work/read"
awk '{ split($3, it, ":")
    if (it[2] + 0 <= last[it[1]] + 0) { print "out of order: " $0 " after " last[it[1]]; bad = 1 }
    last[it[1]] = it[2] }
  END { exit bad }' "$work/read"
sort -n -k1,1 -k2,2 "$work/live" >"$work/live.sorted"
same "what was read live is not what is in the log" "$work/read" "$work/live.sorted"
say "$lines acknowledged records are there once, at their offsets, in order; the live reader read the same"

began=$SECONDS
"${compose[@]}" stop >>"$work/said" 2>&1
for service in "${nodes[@]}"; do
  [ "$(docker inspect -f '{{.State.ExitCode}}' "$(node "$service")")" = 0 ] || fail "$service did not shut down cleanly"
done
say "shut down cleanly within $((SECONDS - began)) s"

"${compose[@]}" down >>"$work/said" 2>&1
[ -z "$(all_nodes)" ] || fail "containers are left after down"
up "new containers on the old volumes"
docker cp "$(node broker-1):/certificates/cluster-ca.pem" "$work/second-ca.pem" >/dev/null
cmp "$work/cluster-ca.pem" "$work/second-ca.pem" || fail "the second start has made other certificates"
from_host topic list >/dev/null || fail "the user can't authenticate after the second start"
read_all >"$work/again"
same "the log has changed by a restart" "$work/read" "$work/again"
echo 'after:1' | cli produce orders --key-separator : >/dev/null || fail "no writes after the restart"
say "all data is there after a restart with new containers, and writes go on"
