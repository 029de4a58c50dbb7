#!/usr/bin/env bash
# Measures clusters. Needs Linux and Python with venv. Kafka needs Java, and new file systems need root.
# Usage: run.sh [run.py's arguments]
exec "$(dirname "$0")/../python/run.sh" "$(dirname "$0")/run.py" "$@"
