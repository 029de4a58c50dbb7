#!/bin/sh
# Stands in for the commands with which Compose files wait for Kafka and create their topics. The image has a link to
# this script for each command. Every supported call sends a request to the broker, and every other call fails.
# The script uses only builtins, because the image has no other programs.
set -euf
tool=${0##*/}

unsupported() {
  echo "$tool: $1 is not supported. This is Highwater's image, which has only these of Kafka's commands:
  kafka-topics.sh --bootstrap-server HOST:PORT --list
  kafka-topics.sh --bootstrap-server HOST:PORT --create --topic NAME [--if-not-exists] [--partitions N]
      [--replication-factor N] [--config NAME=VALUE]...
  kafka-cluster.sh cluster-id --bootstrap-server HOST:PORT
  kafka-broker-api-versions.sh --bootstrap-server HOST:PORT    (only checks the broker's health)
  nc -z HOST PORT                                              (only checks the broker's health)
Use \`highwater --help\`, or run the command from Kafka's image." >&2
  exit 2
}

# Prints each value of a string field in the JSON output of a command. Nested objects are indented further, and are
# skipped.
print_field() { # field, prefix of each line, arguments of highwater...
  field=$1 prefix=$2
  shift 2
  json=$(/highwater "$@" --output json)
  printf '%s\n' "$json" | while IFS='"' read -r indent name _ value _; do
    if [ "$name" = "$field" ] && [ ${#indent} -le 4 ]; then echo "$prefix$value"; fi
  done
}

action='' address='' options=''
if [ "$tool" = nc ]; then
  while [ $# -gt 0 ]; do
    case $1 in
      -z | -zv | -vz) action=-z ;;
      -v | -w?*) ;;
      -w) shift ;;
      -*) unsupported "$1" ;;
      *) address=${address:+$address:}$1 ;;
    esac
    shift
  done
fi
while [ $# -gt 0 ]; do
  case $1 in
    --*=*) name=${1%%=*} value=${1#*=}; shift; set -- "$name" "$value" "$@"; continue ;;
    --list | --create | cluster-id) action=$action$1 ;;
    --bootstrap-server | -b) address=${2:?needs HOST:PORT}; address=${address#PLAINTEXT://}; shift ;;
    --topic | --partitions | --replication-factor | --config) options="$options $1=${2:?needs a value}"; shift ;;
    --if-not-exists) options="$options $1" ;;
    --exclude-internal) ;;
    *) unsupported "$1" ;;
  esac
  shift
done
[ -n "$address" ] || unsupported "a call without the broker's address"
[ -z "$options" ] || [ "$action" = --create ] || unsupported "${options# } without --create"

case "${tool%.sh} $action" in
  'kafka-topics --list') print_field name '' topic list --bootstrap "$address" ;;
  'kafka-topics --create')
    # shellcheck disable=SC2086 # Topic names and configs have no spaces.
    exec /highwater topic create --bootstrap "$address" $options
    ;;
  'kafka-cluster cluster-id') print_field cluster_id 'Cluster ID: ' cluster describe --bootstrap "$address" ;;
  'kafka-broker-api-versions ' | 'nc -z') exec /highwater health "${address%%,*}" ;;
  *) unsupported "this call" ;;
esac
