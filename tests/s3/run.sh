#!/usr/bin/env bash
# Runs the tests of `crates/tier` that need a real S3 server. MinIO is reached by TLS.
#   tests/s3/run.sh [minio|seaweedfs]
# install.sh provides the server. Needs openssl and curl.
set -euo pipefail
server=${1:-minio}
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
pid=''
trap '[ -z "$pid" ] || { kill -9 "$pid"; wait "$pid"; } 2>/dev/null || true; rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
program=$(tests/s3/install.sh "$server")
unset "${!AWS_@}"
export AWS_ACCESS_KEY_ID=testkey AWS_SECRET_ACCESS_KEY=testsecret S3_CA=$work/ca.crt S3_OTHER_CA=$work/other.crt

free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
certificate() { # name, further arguments
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj "/CN=$1" \
    -keyout "$work/$1.key" -out "$work/$1.crt" "${@:2}" 2>/dev/null
}

certificate ca
certificate other
mkdir "$work/data"
case $server in
  minio)
    certificate public -CA "$S3_CA" -CAkey "$work/ca.key" \
      -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE
    mkdir "$work/certs"
    mv "$work/public.crt" "$work/certs/"
    mv "$work/public.key" "$work/certs/private.key"
    S3_ENDPOINT=https://127.0.0.1:$(free_port)
    export S3_ENDPOINT
    MINIO_ROOT_USER=$AWS_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$AWS_SECRET_ACCESS_KEY MINIO_BROWSER=off MINIO_UPDATE=off \
      "$program" server --certs-dir "$work/certs" --address "${S3_ENDPOINT#*//}" "$work/data" >"$work/log" 2>&1 &
    arguments=()
    ;;
  seaweedfs)
    # It listens on eight fixed ports.
    export S3_ENDPOINT=http://127.0.0.1:8333
    "$program" server -dir="$work/data" -ip=127.0.0.1 -s3 -s3.port.iceberg=0 -master.volumeSizeLimitMB=256 \
      >"$work/log" 2>&1 &
    arguments=(--skip minio_)
    ;;
esac
pid=$!

# Creating the bucket succeeds once the server is ready.
deadline=$((SECONDS + 120))
until curl --silent --fail --noproxy '*' --cacert "$S3_CA" --aws-sigv4 aws:amz:us-east-1:s3 \
  --request PUT --output /dev/null --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
  --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" "$S3_ENDPOINT/tier"; do
  if ! kill -0 "$pid" || [ $SECONDS -ge $deadline ]; then
    echo "$server has not started:"
    tail -n 20 "$work/log"
    exit 1
  fi
  sleep 0.2
done
# `--workspace` shares the build with the other tests.
cargo test --workspace --locked --test tier -- --ignored "${arguments[@]}"
