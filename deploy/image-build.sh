#!/bin/sh
# The Dockerfile's build step: compiles /src with a Cargo profile, and creates /image. /cache is kept between builds.
set -eu
profile=$1
if [ -n "${HIGHWATER_IMAGE:-}" ]; then
  echo "error: this build would replace $HIGHWATER_IMAGE; to run it, set HIGHWATER_PULL_POLICY=if_not_present" >&2
  exit 1
fi

# Cargo detects changes by mtime, so it would miss a file that differs but is older than the cached build, as in a
# second clone. It therefore compiles a copy of the source, in which a file is written only if its content differs.
mkdir -p /cache/src
cd /cache/src
find . -depth | while read -r path; do [ -e "/src/$path" ] || rm -r "$path"; done
find /src -type f -printf '%P\n' | while read -r path; do
  cmp -s "/src/$path" "$path" || install -D -T "/src/$path" "$path"
done

CARGO_HOME=/cache/cargo cargo build --profile "$profile" --package highwater-cli --locked --target-dir /cache/target
if [ "$profile" = dev ]; then directory=debug; else directory=$profile; fi
deploy/image-root.sh "/cache/target/$directory/highwater" /image
