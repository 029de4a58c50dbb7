#!/usr/bin/env bash
# Checks the files for deployment: Compose file, systemd unit, Prometheus and Grafana. Each is checked by a linter and
# by the rules in manifests.py, and the unit is also run. Needs Python with venv, and apt-get if a tool is missing.
#   tests/deploy/check.sh target/release/highwater
set -euo pipefail
binary=$(realpath "$1")
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
fail() { echo "WRONG: $*"; exit 1; }
# Runs apt-get, and again with new package lists if they are old or missing.
from_apt() { apt-get -qq "$@" || { apt-get -qq update && apt-get -qq "$@"; }; }

HIGHWATER="$binary" tests/python/pytest.sh "$binary" tests/deploy/manifests.py

found=0
for compose in "docker compose" docker-compose; do
  $compose version >/dev/null 2>&1 || continue
  for files in docker-compose.yml docker-compose.yml:deploy/compose.tls.yml; do
    COMPOSE_FILE=$files $compose config -q || fail "$compose rejects $files"
    COMPOSE_FILE=$files $compose --profile observability --profile tiered --profile cli config -q ||
      fail "$compose rejects the profiles of $files"
    echo "$compose: accepts $files"
  done
  found=1
done
[ $found = 1 ] || echo "SKIPPED: Compose is not installed, so it has not checked its files"

# promtool is taken out of its package. Installing the package would start a server.
promtool=$(command -v promtool || true)
if [ -z "$promtool" ]; then
  # apt-get downloads as an unprivileged user by default, who can't write to this directory.
  (cd "$work" && from_apt -o APT::Sandbox::User=root download prometheus)
  dpkg-deb --fsys-tarfile "$work"/prometheus_*.deb | tar -x -C "$work" ./usr/bin/promtool
  promtool=$work/usr/bin/promtool
fi
# promtool fails if a file that the configuration names is missing. So it gets a copy that names files which exist here.
"$binary" certificates --dir "$work/certificates" --node 1@localhost --metrics-token >/dev/null
cp deploy/prometheus/alerts.yml "$work/"
sed "s| /certificates/| $work/certificates/|" deploy/prometheus/prometheus.tls.yml >"$work/prometheus.yml"
"$promtool" check config "$work/prometheus.yml" deploy/prometheus/prometheus.yml
"$promtool" check rules deploy/prometheus/alerts.yml >/dev/null

{ command -v systemd-analyze && command -v systemd-sysusers; } >/dev/null ||
  from_apt install -y --no-install-recommends systemd >/dev/null
# The unit is checked in a directory of its own, with copies of the system units that it refers to.
root=$work/root
mkdir -p "$root/usr/bin" "$root/etc/highwater" "$root/usr/lib/systemd" "$root/etc/systemd/system"
cp -r /lib/systemd/system "$root/usr/lib/systemd/"
ln -s usr/lib "$root/lib"
install -m 755 "$binary" "$root/usr/bin/highwater"
cp deploy/systemd/highwater.service "$root/etc/systemd/system/"
# The command only warns about unknown settings, so any output counts as a failure.
systemd-analyze verify --man=no --recursive-errors=no --root="$root" highwater.service 2>&1 | tee "$work/verified"
[ ! -s "$work/verified" ] || fail "systemd-analyze verify reports problems in highwater.service"
# The threshold is in tenths of the "exposure level", which goes from 0 to 10.
systemd-analyze security --offline=true --threshold=20 --no-pager --root="$root" highwater.service \
  >"$work/security" || {
  grep -v '^✓' "$work/security" || true
  fail "highwater.service is less isolated than systemd-analyze's threshold asks for"
}
tail -n 1 "$work/security"
# Creates the user in a directory that has no users yet.
systemd-sysusers --root="$root" "$PWD/deploy/systemd/highwater.sysusers"
grep -q '^highwater:' "$root/etc/passwd" || fail "highwater.sysusers does not create the user highwater"
"$root/usr/bin/highwater" config check --config deploy/systemd/highwater.toml
tests/deploy/systemd.sh "$binary"
