#!/usr/bin/env bash
# Tests a real cluster with Kafka's own clients.
# Usage: run.sh path/to/highwater [pytest's arguments]
# Needs kcat, curl, and Python with venv. If there is a JDK, the Java client is downloaded, unless
# HIGHWATER_KAFKA_CLIENTS_JARS is its class path.
set -euo pipefail
binary=$(realpath "$1"); shift
cd "$(dirname "$0")"
command -v kcat >/dev/null || { echo "kcat is not installed"; exit 1; }
if [ -z "${HIGHWATER_KAFKA_CLIENTS_JARS:-}" ] && command -v javac >/dev/null; then
  jars=$(../install.sh jars)
  HIGHWATER_KAFKA_CLIENTS_JARS=$(printf '%s:' "$jars"/*.jar)
  export HIGHWATER_KAFKA_CLIENTS_JARS
fi
[ -n "${HIGHWATER_KAFKA_CLIENTS_JARS:-}" ] || echo "SKIPPED: the tests of the Java client need a JDK"
# Most tests spend their time waiting. So two files run at a time, each with a cluster of its own.
# `-rfE` prints no SKIPPED for the tests of Kafka's command line tools, which no check can install.
../python/pytest.sh "$binary" -rfE --durations=5 --numprocesses=2 --dist=loadfile --rootdir . -c pytest.ini "${@:-.}"
