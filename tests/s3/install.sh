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
if ! tools=$(realpath "${S3_TOOLS:-$(tests/install.sh "$1" "$package")}") || [ ! -x "$tools/bin/$program" ]; then
  echo "$program is missing: install micromamba, or set S3_TOOLS to a directory that has bin/$program" >&2
  exit 1
fi
echo "$tools/bin/$program"
