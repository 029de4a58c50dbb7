#!/usr/bin/env bash
# Runs each fuzz target for 60 s, or for the given time, with as many targets at a time as there are cores.
# Usage: run.sh [SECONDS [TARGET...]]
# Needs a C++ compiler. target/fuzzing/ keeps the corpus for the next run, the logs, and the inputs that fail.
set -euo pipefail
cd "$(dirname "$0")/.."
seconds=${1:-60}
shift || true
if ! [[ $seconds =~ ^[1-9][0-9]*$ ]]; then
  echo "usage: $0 [SECONDS [TARGET...]]" >&2
  exit 2
fi

# RUSTC_BOOTSTRAP lets the stable compiler accept the unstable flags. With --target, build tools share no instrumented
# crate with the program.
host=$(rustc --print host-tuple)
RUSTC_BOOTSTRAP=1 cargo build --locked --config fuzz/instrumentation.toml --profile fuzz --target "$host" \
  --package highwater-fuzz --features libfuzzer
build=$(realpath "${CARGO_TARGET_DIR:-target}")
program=$build/$host/fuzz/highwater-fuzz
work=$build/fuzzing

# With backtraces, kafka-protocol would capture one for each malformed input.
export RUST_LIB_BACKTRACE=0
rm -rf "$work/samples"
HIGHWATER_FUZZ_WRITE_SAMPLES=$work/samples "$program"
all=("$work"/samples/*)
[ $# -gt 0 ] || set -- "${all[@]##*/}"
for target; do
  if [ ! -d "$work/samples/$target" ]; then
    echo "there is no target $target; the targets are: ${all[*]##*/}" >&2
    exit 2
  fi
done

fuzz() {
  local target=$1 log=$work/logs/$1.log input
  # A decoder that trusts a length from its input would allocate far more than these limits (T47).
  local limits=(-malloc_limit_mb=256 -rss_limit_mb=2048 -timeout=60)
  mkdir -p "$work/corpus/$target" "$work/artifacts" "$work/logs"
  # Printing the names of newly covered functions would take seconds.
  if HIGHWATER_FUZZ_TARGET=$target "$program" "${limits[@]}" -max_total_time="$seconds" -print_funcs=0 \
    -artifact_prefix="$work/artifacts/$target-" "$work/corpus/$target" "$work/samples/$target" >"$log" 2>&1; then
    awk -v target="$target" \
      '$2 == "DONE" { printf "%-20s %9d executions %7d edges covered\n", target, substr($1, 2), $4 }' "$log"
    return
  fi
  input=$(sed -n 's/.*Test unit written to //p' "$log" | tail -n 1)
  printf '%-20s FAILED\n  log: %s\n' "$target" "$log"
  grep -a -m 1 -A 1 -E 'panicked at|ERROR' "$log" | sed 's/^/  /'
  if [ -n "$input" ]; then
    printf '  input: %s\n  repeat: HIGHWATER_FUZZ_TARGET=%s %q %s %q\n' \
      "$input" "$target" "$program" "${limits[*]}" "$input"
  fi
  return 1
}

export -f fuzz
export program work seconds
printf '%s\n' "$@" | xargs -P "$(nproc)" -I {} bash -c 'fuzz {}' || exit 1
