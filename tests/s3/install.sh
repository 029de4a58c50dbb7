#!/usr/bin/env bash
# Prints the path of an S3 server's program. Installs it from conda-forge into target/tools if it is missing.
#   tests/s3/install.sh minio|seaweedfs
# S3_TOOLS can name another directory whose bin/ has the program.
set -euo pipefail
cd "$(dirname "$0")/../.."
case $1 in
  minio) package=minio-server program=minio ;;
  seaweedfs) package=seaweedfs program=weed ;;
  *) echo "usage: $0 minio|seaweedfs" >&2; exit 2 ;;
esac
tools=$(realpath -m "${S3_TOOLS:-${CARGO_TARGET_DIR:-target}/tools/conda/$package}")
if [ ! -x "$tools/bin/$program" ]; then
  if [ -n "${S3_TOOLS:-}" ] || ! command -v micromamba >/dev/null; then
    echo "$tools/bin/$program is missing: install micromamba, or set S3_TOOLS to a directory that has bin/$program" >&2
    exit 1
  fi
  mkdir -p "$(dirname "$tools")"
  micromamba create --yes --quiet --prefix "$tools" --channel conda-forge "$package" >&2
fi
echo "$tools/bin/$program"
