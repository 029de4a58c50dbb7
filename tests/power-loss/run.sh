#!/usr/bin/env bash
# Checks that no acknowledged record is lost when all nodes lose power, on real file systems.
# Usage: run.sh path/to/highwater [--rounds N]
# Needs root, mkfs.ext4, and Python with venv.
set -euo pipefail
here=$(dirname "$0")
[ "$(id -u)" -eq 0 ] || { echo "SKIPPED: loop devices need root"; exit 0; }
# The test's mounts and processes end with these namespaces.
exec unshare --mount --pid --kill-child --mount-proc "$here/../python/run.sh" -u "$here/power_loss.py" "$@"
