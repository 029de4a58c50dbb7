#!/usr/bin/env bash
# Tests a real cluster with Kafka's own clients.
# Usage: run.sh path/to/highwater [pytest's arguments]
# Needs kcat, and Python with venv. pip installs the Python clients into a temporary directory, or into that of
# HIGHWATER_KAFKA_VENV. If there is a JDK, pip also downloads the Java client, unless HIGHWATER_KAFKA_CLIENTS_JARS is its
# class path.
set -euo pipefail
binary=$(realpath "$1"); shift
cd "$(dirname "$0")"
command -v kcat >/dev/null || { echo "kcat is not installed"; exit 1; }
venv=${HIGHWATER_KAFKA_VENV:-}
if [ -z "$venv" ]; then
  venv=$(mktemp -d)
  trap 'rm -rf "$venv"' EXIT
fi
if [ ! -x "$venv/bin/pytest" ]; then
  python3 -m venv "$venv"
  "$venv/bin/pip" install --quiet --disable-pip-version-check --requirement requirements.txt
fi
if [ ! -d "$venv/older" ]; then
  "$venv/bin/pip" install --quiet --disable-pip-version-check --no-deps --target "$venv/older" --requirement requirements-older.txt
fi
if [ -z "${HIGHWATER_KAFKA_CLIENTS_JARS:-}" ] && command -v javac >/dev/null; then
  if [ ! -d "$venv/jars" ]; then
    "$venv/bin/pip" download --quiet --disable-pip-version-check --no-deps --dest "$venv/java" --requirement requirements-java.txt
    "$venv/bin/python" jars.py "$venv/java" "$venv/jars" >/dev/null
    rm -r "$venv/java"
  fi
  HIGHWATER_KAFKA_CLIENTS_JARS=$(printf '%s:' "$venv"/jars/*.jar)
  export HIGHWATER_KAFKA_CLIENTS_JARS
fi
# Most tests spend their time waiting. So two files run at a time, each with a cluster of its own.
"$venv/bin/pytest" -p no:cacheprovider --quiet --tb=short --durations=5 --numprocesses=2 --dist=loadfile --rootdir . -c pytest.ini \
  "--binary=$binary" "${@:-.}"
