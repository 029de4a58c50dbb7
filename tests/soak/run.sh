#!/usr/bin/env bash
# Checks that the resources of a cluster level off while clients come and go. Needs Python with venv.
# Usage: run.sh path/to/highwater [soak.py's arguments]
set -euo pipefail
here=$(dirname "$0")
"$here/../python/run.sh" -m pytest -p no:cacheprovider --quiet "$here/test_verdict.py"
exec "$here/../python/run.sh" "$here/soak.py" "$@"
