#!/usr/bin/env bash
# Assembles a stand-in for rust:slim-bookworm from Debian's packages and the installed toolchain, and prints its tag.
# Needs root, debootstrap and a toolchain from rustup, but no image registry. Reuses the image of an earlier call.
set -euo pipefail
image=highwater-test-base:$({ rustc --version; cat "$0"; } | sha256sum | cut -c 1-12)
if ! docker image inspect "$image" >/dev/null 2>&1; then
  root=$(mktemp -d)
  trap 'rm -rf --one-file-system "$root"' EXIT
  chmod 755 "$root"
  # The container trusts the CAs that were added to this machine, such as that of a proxy.
  [ ! -d /usr/local/share/ca-certificates ] || cp -rL --parents /usr/local/share/ca-certificates "$root"
  debootstrap --variant=minbase --include=ca-certificates,gcc,libc6-dev bookworm "$root" >&2
  rm -rf "$root"/var/cache/apt/archives/*.deb "$root"/var/lib/apt/lists/*
  cp -a "$(rustc --print sysroot)"/{bin,lib} "$root/usr/local/"
  tar -c -C "$root" . | docker import - "$image" >&2
fi
echo "$image"
