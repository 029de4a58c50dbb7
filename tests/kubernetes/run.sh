#!/usr/bin/env bash
# Lints the Helm chart, and installs it on a real Kubernetes that runs on this machine. With --all, the test goes on
# with upgrades, evictions, failures, scaling and renewals under load.
#   tests/kubernetes/run.sh target/release/highwater [--all]
# Installs Kubernetes and Helm with micromamba, unless KUBE_TOOLS names an environment that has them. Without --all, the
# parts that can't run on this machine are skipped.
set -euo pipefail
HIGHWATER=$(realpath "$1")
all=${2:-}
cd "$(dirname "$0")"
# The nodes mount their own directories over /run and /var, so their files must be elsewhere.
work=$(mktemp -d /tmp/highwater-kubernetes.XXXXXX)
export HIGHWATER KUBE_DIR=$work/cluster KUBE_TOOLS
trap '[ ! -d "$KUBE_DIR" ] || ./cluster.sh down; rm -rf --one-file-system "$work"' EXIT
trap 'exit 1' INT TERM

skip() {
  echo "SKIPPED: $*"
  [ -z "$all" ] || exit 1
  exit 0
}

if [ -z "${KUBE_TOOLS:-}" ]; then
  command -v micromamba >/dev/null || skip "the chart's tests need micromamba, which installs Helm and Kubernetes"
  packages=(kubernetes-{server,node,client}"=1.34.3" "kubernetes-helm=4.2.0")
  packages+=("etcd=3.4.16" "coredns=1.8.4" "cni-plugins=1.3.0")
  KUBE_TOOLS=$(../install.sh kubernetes "${packages[@]}")
  # The nodes would not see tools in a target directory below /run or /var.
  case $KUBE_TOOLS in /run/* | /var/*) cp -a "$KUBE_TOOLS" "$work/tools"; KUBE_TOOLS=$work/tools ;; esac
fi
../python/pytest.sh "$HIGHWATER" lint.py

[ "$(id -u)" -eq 0 ] || skip "the installation needs root"
[ -w /sys/fs/cgroup/memory ] || skip "the installation needs cgroup v1"
unshare --net --mount --pid --fork true || skip "the installation needs the permission to create namespaces"
for program in containerd runc ip nft openssl pgrep; do
  command -v $program >/dev/null || skip "the installation needs $program"
done

# A fourth broker needs a fourth machine.
./cluster.sh up "$([ -n "$all" ] && echo 4 || echo 3)" || { tail -n 4 "$KUBE_DIR"/logs/*; exit 1; }
../../deploy/image-root.sh "$HIGHWATER" "$work/image"
version=$(sed -n 's/^appVersion: //p' ../../deploy/chart/Chart.yaml)
./cluster.sh image "highwater:$version" "$work/image" '{"User": "65532:65532", "Entrypoint": ["/highwater"]}'
tests=$PWD
(cd "$work" && "$tests/../python/run.sh" -u "$tests/sequence.py" ${all:+"$all"})
