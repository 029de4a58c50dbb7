#!/usr/bin/env bash
# Checks the types of the Python client, against the same generated modules that its wheel has. Needs Python with venv.
set -euo pipefail
cd "$(dirname "$0")/../.."
venv=$(tests/install.sh mypy)
generated=$(mktemp -d)
trap 'rm -rf "$generated"' EXIT
"$venv/bin/python" -m grpc_tools.protoc -Iproto --{python,pyi,grpc_python}_out="$generated" proto/highwater/v1/*.proto
MYPYPATH=$generated "$venv/bin/mypy" --config-file clients/python/pyproject.toml --cache-dir "$venv/cache" \
  clients/python/highwater_client clients/python/examples
