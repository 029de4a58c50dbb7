#!/usr/bin/env bash
# Measures clusters with librdkafka. Needs Python with venv.
# Usage: run.sh [run.py's arguments]
exec "$(dirname "$0")/../python/run.sh" "$(dirname "$0")/run.py" "$@"
