#!/usr/bin/env bash
# Checks who sees what in the console of a real server, and opens the console of a real cluster in a browser.
# Usage: run.sh path/to/highwater [directory for screenshots]
# Needs Chromium with its driver (Debian: chromium, chromium-driver), and Python with venv.
set -euo pipefail
binary=$(realpath "$1")
SCREENSHOTS=${2:+$(mkdir -p "$2" && realpath "$2")}
export SCREENSHOTS
cd "$(dirname "$0")"
for program in chromium chromedriver; do
  command -v "$program" >/dev/null || { echo "$program is not installed"; exit 1; }
done
../python/pytest.sh "$binary"
