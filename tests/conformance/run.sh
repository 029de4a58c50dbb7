#!/usr/bin/env bash
# Starts one node, and compares its responses with those recorded from Apache Kafka.
# Usage: run.sh path/to/highwater [replay.py's arguments]
# Needs Python with venv. pip installs kafka-python into a temporary directory, unless HIGHWATER_KAFKA_VENV names an
# environment that has it.
set -euo pipefail
HIGHWATER=$(realpath "$1"); shift
export HIGHWATER PYTHONDONTWRITEBYTECODE=1
cd "$(dirname "$0")"
port=21092
directory=$(mktemp -d)
trap './node.sh stop "$directory" "$port"; rm -rf "$directory"' EXIT
venv=${HIGHWATER_KAFKA_VENV:-$directory/venv}
if [ ! -x "$venv/bin/python" ]; then
  python3 -m venv "$venv"
  "$venv/bin/pip" install --quiet --disable-pip-version-check --constraint ../kafka/requirements.txt kafka-python
fi
./node.sh start "$directory" "$port" || { tail -n 20 "$directory/node.log"; exit 1; }
"$venv/bin/python" replay.py "127.0.0.1:$port" "$@" --restart "./node.sh restart $directory $port"
