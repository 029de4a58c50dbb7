#!/usr/bin/env bash
# Tests a real cluster with a Python client that is generated from the .proto files. Needs Python with venv.
# Usage: run.sh path/to/highwater
exec "$(dirname "$0")/../python/run.sh" "$(dirname "$0")/grpc_client.py" "$@"
