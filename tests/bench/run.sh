#!/usr/bin/env bash
# Measures clusters. Needs Python with venv. Some figures also need a JDK, or root and perf.
# Usage: run.sh [run.py's arguments]
exec "$(dirname "$0")/../python/run.sh" "$(dirname "$0")/run.py" "$@"
