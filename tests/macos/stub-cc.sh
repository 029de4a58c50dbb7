#!/bin/sh
# Replaces the C compiler for macOS in `check.sh`, and creates empty object files. `cargo check` runs the build scripts
# of aws-lc, mimalloc and zstd, but never reads their libraries. So the C code of these dependencies is not checked.
while [ $# -gt 0 ]; do
  [ "$1" != -o ] || : >"$2"
  shift
done
