#!/usr/bin/env bash
# Tests real clusters with stubs that are generated from the .proto files, and with the Python client.
# Usage: run.sh path/to/highwater [pytest's arguments]
# Needs Python with venv.
set -euo pipefail
binary=$(realpath "$1"); shift
cd "$(dirname "$0")"
exec ../python/pytest.sh "$binary" "$@"
