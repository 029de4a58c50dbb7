#!/usr/bin/env bash
# Runs pytest with the fixture `binary`. Each skipped test prints a line that begins with SKIPPED.
# Usage: pytest.sh path/to/highwater [pytest's arguments]
set -euo pipefail
binary=$1; shift
exec "$(dirname "$0")/run.sh" -m pytest -p no:cacheprovider -p binary_option --quiet --tb=short -rfEs \
  "--binary=$binary" "$@"
