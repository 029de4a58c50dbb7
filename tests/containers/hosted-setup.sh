#!/usr/bin/env bash
# Runs the set-up of the job `checks` of .github/workflows/ci.yml in a bare container, and then some steps that compile
# nothing. As on GitHub, root works in another user's checkout. Needs micromamba, and what base-image.sh needs.
set -euo pipefail
cd "$(dirname "$0")/../.."
base=$(tests/containers/base-image.sh)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git clone --quiet --no-hardlinks . "$work"
chown -R 1001 "$work"
# This machine's micromamba stands in for the action that installs it.
docker run --rm --init --network host --volume "$work:/checkout" --workdir /checkout \
  --volume "$(command -v micromamba):/usr/local/bin/micromamba:ro" "$base" bash -euo pipefail -c '
    .ci/prepare-container
    .ci/run fmt line-lengths python-lint python-types shell-lint book workflows
    tests/s3/install.sh minio
    tests/install.sh python
  '
