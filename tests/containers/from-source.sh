#!/usr/bin/env bash
# Runs `docker compose up` in a clone of HEAD with the defaults of Git for Windows, and again after changes.
# Needs micromamba, what base-image.sh needs, and the ports of docker-compose.yml.
# The first build is cold only after `docker builder prune`.
set -euo pipefail
cd "$(dirname "$0")/../.."
fail() { echo "WRONG: $*"; exit 1; }
base=$(tests/containers/base-image.sh)
# This Compose has its own client for BuildKit. Compose 5 needs buildx, and rejects the unversioned one of conda-forge.
tools=$(tests/install.sh from-source docker-compose=2.33.0)
work=$(mktemp -d)
export DOCKER_CONFIG=$work/docker BUILDKIT_PROGRESS=plain COMPOSE_FILE=$work/clone/docker-compose.yml:$work/base.yml
export COMPOSE_PROJECT_NAME=highwater-source-$$ HIGHWATER_IMAGE=highwater-source:$$
finish() {
  docker compose down --volumes --timeout 0
  docker rmi "$HIGHWATER_IMAGE"
  docker image prune --force --filter "label=com.docker.compose.project=$COMPOSE_PROJECT_NAME"
  rm -rf "$work"
}
trap 'finish >/dev/null 2>&1 || true' EXIT
mkdir -p "$DOCKER_CONFIG/cli-plugins"
ln -s "$tools/bin/docker-compose" "$DOCKER_CONFIG/cli-plugins/"
# The empty argument lets the build use the test's tag, so that highwater:latest stays as it is.
cat >"$work/base.yml" <<END
services:
  controller-1:
    build: {network: host, args: {RUST_IMAGE: "$base", HIGHWATER_IMAGE: ""}}
END
git clone --quiet --config core.autocrlf=true --config core.symlinks=false . "$work/clone"
cd "$work/clone"

up() { # occasion
  local began=$SECONDS
  docker compose up -d --wait 2>&1 | tee "$work/log"
  ! grep -q Pulling "$work/log" || fail "Compose has tried to pull an image"
  compiled=$(grep -c ' Compiling ' "$work/log" || true)
  echo "Ran \`up\` $1: $((SECONDS - began)) s, crates compiled: $compiled"
}

up "in a new clone"
docker compose run --rm -T cli topic create orders --partitions 6
containers=$(docker compose ps --quiet)

for document in README.md docs/guides/deployment.md crates/cli/data/README.md; do echo changed >>"$document"; done
up "after changed documents"
[ "$compiled" = 0 ] || fail "a changed document has caused a build"
[ "$(docker compose ps --quiet)" = "$containers" ] || fail "a changed document has replaced the containers"

# Cargo alone would miss this change, because the file is older than the build.
sed -i "s/^Exit codes:/$COMPOSE_PROJECT_NAME/" crates/cli/src/commands/mod.rs
touch --date 2000-01-01 crates/cli/src/commands/mod.rs
up "after a changed line"
[ "$compiled" = 1 ] || fail "a change of the last crate has compiled $compiled crates"
for container in $(docker compose ps --quiet); do
  [[ $(docker exec "$container" highwater --help) = *"$COMPOSE_PROJECT_NAME"* ]] || fail "a node runs the old binary"
done
