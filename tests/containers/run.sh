#!/usr/bin/env bash
# Builds the container image, and runs all tests that need it. Needs a Docker engine with Compose, kcat, curl, Python
# with venv, and no registry. If no engine runs, the tests are skipped. Everything else that is missing is a failure.
# The documents use the ports 9092 to 9094 and 8092 to 8094, which must be free.
#   tests/containers/run.sh target/release/highwater [image] [compose] [documents]
set -euo pipefail
binary=$(realpath "$1")
shift
[ $# -gt 0 ] || set -- image compose documents
cd "$(dirname "$0")/../.."

if ! timeout 10 docker info >/dev/null 2>&1; then
  echo "SKIPPED: no Docker engine runs here"
  exit 0
fi
fail() { echo "WRONG: $*"; exit 1; }

export COMPOSE_PROJECT_NAME=highwater-test-$$ HIGHWATER_IMAGE=highwater-test:$$ HIGHWATER_PULL_POLICY=never
work=$(mktemp -d)
finish() {
  local project=(--quiet --filter "label=com.docker.compose.project=$COMPOSE_PROJECT_NAME")
  # Containers inherit the label of the image.
  docker ps -aq --filter "label=highwater-test=$$" | xargs -r docker rm -fv
  docker network ls "${project[@]}" | xargs -r docker network rm
  docker volume ls "${project[@]}" | xargs -r docker volume rm
  docker rmi -f "$HIGHWATER_IMAGE"
  wait
  rm -rf "$work"
}
trap 'finish >/dev/null 2>&1 || true' EXIT

# Puts the programs that the documents use into $work/bin. Without micromamba, tests/docs/run.py has a stand-in for
# grpcurl.
install_tools() {
  local tools
  mkdir "$work/bin"
  if ! command -v micromamba >/dev/null; then
    docker compose version >/dev/null ||
      fail "the documents need the command 'docker compose', or micromamba to install it"
    return
  fi
  tools=$(tests/install.sh containers grpcurl=1.9.3 docker-compose=5.5.1)
  ln -s "$tools/bin/grpcurl" "$work/bin/"
  cat >"$work/bin/docker" <<END
#!/bin/sh
[ "\$1" = compose ] || exec "$(command -v docker)" "\$@"
shift
exec "$tools/bin/docker-compose" "\$@"
END
  chmod +x "$work/bin/docker"
}
# The download runs concurrently with the first tests.
install_tools &
installation=$!

deploy/image-root.sh "$binary" "$work/image"
docker build -q -f deploy/Dockerfile -t "$HIGHWATER_IMAGE" --label "highwater-test=$$" --target prebuilt "$work/image"
has_symbols() { readelf --section-headers --wide "$1" 2>/dev/null | grep -F ' .symtab ' >/dev/null; }
! has_symbols "$work/image/highwater" || fail "the binary in the image is not stripped"
has_symbols "$work/highwater.debug" || fail "the symbols are not kept beside the image"

for part; do
  began=$SECONDS
  if [ "$part" = documents ]; then
    wait $installation
    # Ryuk, which cleans up after Testcontainers, is an image from a registry.
    PATH=$work/bin:$PATH TESTCONTAINERS_RYUK_DISABLED=true \
      python3 tests/docs/run.py "$binary" --image "$HIGHWATER_IMAGE"
  else
    "tests/containers/$part.sh" "$binary"
  fi
  echo "$part: passed in $((SECONDS - began)) s"
done

size=$(docker image inspect -f '{{.Size}}' "$HIGHWATER_IMAGE")
echo "image: $((size / 1000000)) MB"
# The limit catches a debug build or a stray directory in the image. It is no reason to compile the binary differently.
[ "$size" -lt 100000000 ] || fail "an image of $size bytes; it should have less than 100 MB"
