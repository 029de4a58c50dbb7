#!/usr/bin/env bash
# Starts one node, and compares its responses with those recorded from Apache Kafka.
# Usage: run.sh path/to/highwater [replay.py's arguments]
# Needs Python with venv.
set -euo pipefail
HIGHWATER=$(realpath "$1"); shift
export HIGHWATER
cd "$(dirname "$0")"
# No other test uses this port or the next, and `crates/local-cluster` chooses higher ones.
port=10092
directory=$(mktemp -d)
trap './node.sh stop "$directory" "$port"; rm -rf "$directory"' EXIT
./node.sh start "$directory" "$port" || { tail -n 20 "$directory/node.log"; exit 1; }
../python/run.sh replay.py "127.0.0.1:$port" "$@" --restart "./node.sh restart $directory $port"
