#!/usr/bin/env bash
# Checks that clients make progress while one node has a fault that is never lifted.
# Usage: run.sh path/to/highwater [FAULT ...]; --help lists the faults
# Needs root, iptables, ip, mkfs.ext4, a C compiler, a JDK, and Python with venv.
set -euo pipefail
here=$(dirname "$0")
[ "$(id -u)" -eq 0 ] || { echo "SKIPPED: firewall rules and loop devices need root"; exit 0; }
# The tools are installed first, because the test has no network.
"$here/../install.sh" python >/dev/null
if [ -z "${HIGHWATER_KAFKA_CLIENTS_JARS:-}" ]; then
  jars=$("$here/../install.sh" jars)
  HIGHWATER_KAFKA_CLIENTS_JARS=$(printf '%s:' "$jars"/*.jar)
  export HIGHWATER_KAFKA_CLIENTS_JARS
fi
# The test's ports, firewall rules, mounts and processes end with these namespaces.
exec unshare --net --mount --pid --kill-child --mount-proc "$here/../python/run.sh" -u "$here/progress.py" "$@"
