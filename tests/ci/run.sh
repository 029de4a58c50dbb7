#!/usr/bin/env bash
# Tests the scripts in .ci, in a repository that has nothing else. A stub replaces `just`, and nothing is installed.
set -euo pipefail
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/bin" "$work/repository/.ci"
cp .ci/{run,release-check,steps.sh} "$work/repository/.ci"
cd "$work/repository"
echo 'install_for() { :; }' >>.ci/steps.sh

# The stub skips a part of each step in SKIP, and fails each step in FAIL.
cat >"$work/bin/just" <<'STUB'
#!/usr/bin/env bash
echo "$1 ${HIGHWATER_PROFILE:-release}" >>"$RAN"
echo "$1 has run with the seed ${FIRST_SEED:-}"
[[ " ${SKIP:-} " != *" $1 "* ]] || echo "SKIPPED: no tool"
[[ " ${FAIL:-} " != *" $1 "* ]]
STUB
chmod +x "$work/bin/just"
# Without a C compiler, steps.sh would install one.
ln -s just "$work/bin/cc"
unset "${!GIT_@}" SKIP FAIL FIRST_SEED HIGHWATER_PROFILE
export RAN=$work/ran PATH=$work/bin:$PATH CARGO_TARGET_DIR=$work/target GIT_CONFIG_GLOBAL=/dev/null
git init --quiet
git add .
commit() { git -c user.name=test -c user.email=test@example.org commit --quiet --allow-empty --message test; }
commit

output=$work/output
fail() { cat "$output"; echo "FAILED in line ${BASH_LINENO[1]}: $*"; exit 1; }
exits_with() { # code, command...
  local code=0
  "${@:2}" >"$output" 2>&1 || code=$?
  [ $code -eq "$1" ] || fail "the exit code is $code"
}
prints() { grep -qE "$1" "$output" || fail "no line matches $1"; }
never_prints() { ! grep -qE "$1" "$output" || fail "a line matches $1"; }
has_run() { grep -qx "$1 $2" "$RAN"; } # step, profile
lists_skip() { grep -A 9 'were skipped:' "$output" | grep -qx "$1: SKIPPED: no tool" || fail "$1 is not listed"; }

# A change may skip steps, also in a lane, but may not fail one.
exits_with 0 .ci/run
prints '^== all steps passed'
has_run cargo-test debug || fail "the README's command has not run"
! grep release "$RAN" || fail "a change has waited for the production binary"
FAIL=kafka-core exits_with 1 .ci/run
SKIP='proto lint' exits_with 0 .ci/run
lists_skip proto
lists_skip lint
never_prints '^== (proto: |lint: |all steps )passed'
SKIP=chart exits_with 0 .ci/run doc chart
lists_skip chart
SKIP=proto FAIL=proto exits_with 1 .ci/run

exits_with 0 .ci/run production
has_run containers release || fail "Compose was not tested"
rm "$RAN"

# The release check runs to its end and fails. The next attempt runs only what was skipped.
SKIP='proto model' exits_with 1 .ci/release-check
prints '^== from-source: passed in'
lists_skip proto
lists_skip model
{ has_run grpc-client debug && has_run grpc-client release; } || fail "one build has counted for the other"
exits_with 0 .ci/release-check
prints '^== proto: passed in'
prints '^== model: passed in'
prints '^== from-source: passed earlier'

# The nightly check goes on after a failure, and says how to repeat it with the seed that its steps got.
FAIL='model fuzz' SKIP=progress exits_with 1 .ci/run nightly
prints '^== upgrade: passed'
lists_skip progress
seed=$(sed -n 's/^fuzz has run with the seed //p' "$work/target/nightly/fuzz")
prints "^To repeat them: FIRST_SEED=$seed .ci/run model fuzz$"
prints 'with FIRST_SEED=[1-9][0-9]{8}$'
SKIP=progress exits_with 1 .ci/run nightly
FIRST_SEED=7 exits_with 0 .ci/run nightly
prints '^simulation-long has run with the seed 7$'
FIRST_SEED=1000000000000 exits_with 2 .ci/run nightly

# Another commit gets other seeds.
commit
exits_with 0 .ci/run weekly
prints '^== soak: passed'
never_prints "FIRST_SEED=$seed"
