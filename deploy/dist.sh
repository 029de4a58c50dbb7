#!/usr/bin/env bash
# Packages the release binary for this machine into target/dist: an archive, a Python wheel and the image. Adds the
# wheel of the Python client, and the checksums.
# `just dist` builds the binary first. Needs Python with venv.
# DIST_IMAGE replaces the image's tag, and DIST_COMPRESSION the compression level (1 to 9).
# This script also runs on macOS, with bash 3.2 and BSD tools.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
binary=$target/release/highwater
dist=$target/dist
version=$("$binary" --version | awk '{ print $2 }')
name=highwater-$version-$(rustc --print host-tuple)
level=${DIST_COMPRESSION:-6}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The scripts call the binary by the name with which it was started, so it must be started without a path.
completions() { PATH="$target/release:$PATH" highwater completions "$1" >"$work/$name/completions/$2"; } # shell, file

build_archive() {
  mkdir -p "$work/$name/completions"
  cp "$binary" LICENSE "$work/$name/"
  completions bash highwater.bash
  completions zsh highwater.zsh
  completions fish highwater.fish
  # The variable keeps the tar of macOS from adding a ._ file for each file's attributes.
  COPYFILE_DISABLE=1 tar -cf - -C "$work" "$name" | gzip "-$level" >"$dist/$name.tar.gz"
}

build_wheel() {
  local requirement venv
  requirement=$(grep -oE 'maturin==[0-9.]+' deploy/python/pyproject.toml)
  venv=$target/tools/${requirement/==/-}
  if [ ! -x "$venv/bin/maturin" ]; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check "$requirement"
  fi
  # maturin calls cargo, which finds the release build up to date. With --strip or --target it would compile again.
  (cd deploy/python &&
    CARGO_TARGET_DIR=$target "$venv/bin/maturin" build --release --locked --compression-level "$level" --out "$dist")
  "$venv/bin/pip" wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$dist" clients/python
}

build_image() {
  local image=${DIST_IMAGE:-highwater:$version}
  if [ "$(uname -s)" != Linux ]; then
    echo "SKIPPED: the image needs a binary for Linux; \`docker build -f deploy/Dockerfile .\` builds it from source"
  elif ! timeout 30 docker info >/dev/null 2>&1; then
    echo "SKIPPED: the image needs a running Docker engine"
  else
    deploy/image-root.sh "$binary" "$work/image"
    docker build --quiet --file deploy/Dockerfile --target prebuilt --tag "$image" "$work/image"
    docker save "$image" | gzip "-$level" >"$dist/$name.image.tar.gz"
  fi
}

sha256() { if command -v sha256sum >/dev/null; then sha256sum "$@"; else shasum -a 256 "$@"; fi; }

rm -rf "$dist"
mkdir "$dist"
build_wheel
build_archive
build_image
cd "$dist"
sha256 highwater[-_]* >SHA256SUMS
echo "$dist:"
du -h highwater[-_]* SHA256SUMS
