#!/usr/bin/env bash
# Runs Python with the packages of requirements.txt, and with the modules of this directory.
# Usage: run.sh [Python's arguments]
set -euo pipefail
here=$(realpath "$(dirname "$0")")
venv=$("$here/../install.sh" python)
PYTHONPATH=$here exec "$venv/bin/python" "$@"
