#!/usr/bin/env bash
# Type-checks all targets of the workspace for macOS, from Linux, and fails on warnings. Nothing is linked or run.
# Needs the target from rustup, or else micromamba.
set -euo pipefail
cd "$(dirname "$0")/../.."
triple=aarch64-apple-darwin
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/macos")
mkdir -p "$work"

if [ ! -d "$(rustc --print target-libdir --target $triple)" ]; then
  # A standard library works only with the compiler that built it, so both come from conda-forge. The version must not
  # be older than `rust-version` in Cargo.toml.
  version=1.100.1
  toolchain=$work/rust-$version
  if [ ! -x "$toolchain/bin/cargo" ]; then
    if ! command -v micromamba >/dev/null; then
      echo "error: Rust's standard library for macOS is missing;" \
        "run \`rustup target add $triple\`, or install micromamba" >&2
      exit 2
    fi
    micromamba create --yes --quiet --prefix "$toolchain" --channel conda-forge \
      "rust=$version" "rust-std-$triple=$version"
  fi
  export PATH="$toolchain/bin:$PATH"
fi

# `cargo check` runs the build scripts of aws-lc, mimalloc and zstd, but never reads their libraries. So their C code is
# not compiled, and Apple's SDK is not needed.
export CC_aarch64_apple_darwin=true AR_aarch64_apple_darwin=$PWD/tests/macos/stub-ar.sh
CARGO_INCREMENTAL=0 cargo check --workspace --all-targets --locked --keep-going --color never \
  --target $triple --target-dir "$work/build" 2>&1 | tee "$work/output"
if grep -qE '^warning: .* generated [0-9]+ warning' "$work/output"; then
  echo "error: the code has warnings on macOS" >&2
  exit 1
fi
