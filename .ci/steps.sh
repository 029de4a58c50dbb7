# shellcheck shell=bash
# Runs recipes of the justfile as steps, for `run` and `release-check`. Installs what each step needs, and prints a
# summary of its output. If `passed` names a file, a step that passes is recorded there, and does not run again until
# its inputs change. Its output is then kept in the directory `outputs`.
# A step that prints a line that begins with SKIPPED has not passed, even if it has run its other parts.
export CARGO_TERM_COLOR=never
tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools")
export PATH="$PATH:$tools/bin"
logs=$(mktemp -d)
declare -A lanes=()
clean_up() {
  local lane
  for lane in "${lanes[@]}"; do kill -- "-$lane" 2>/dev/null || true; done
  rm -rf "$logs"
}
trap clean_up EXIT

has_skipped() { grep -aq ^SKIPPED "$logs/$1"; } # name

# Lists what was skipped. Fails unless that list is empty.
check_no_skips() {
  [ -s "$logs/skips" ] || return 0
  echo "== these checks were skipped:"
  cat "$logs/skips"
  return 1
}

# Runs a command with its output in a file. Ends this script if the command fails.
quietly() { # name, command...
  local name=$1 start=$SECONDS code=0
  shift
  "$@" </dev/null >"$logs/$name" 2>&1 || code=$?
  if [ $code -eq 0 ]; then
    if has_skipped "$name"; then
      echo "== $name: SKIPPED in whole or in part, after $((SECONDS - start)) s"
      # The list is a file, because lanes are subshells.
      grep -a ^SKIPPED "$logs/$name" | sed "s/^/$name: /" | tee -a "$logs/skips"
    else
      echo "== $name: passed in $((SECONDS - start)) s"
    fi
    summary "$name" "$logs/$name" | grep -av ^SKIPPED || true
    return
  fi
  echo "== $name: FAILED (exit $code) after $((SECONDS - start)) s: $*"
  # librdkafka logs each refused connection, which would push the failure out of the output.
  sed -i '/|FAIL|rdkafka#.*Connection refused/d' "$logs/$name"
  grep -anE '^(error|warning: unused)|panicked at|FAILED|failed' "$logs/$name" |
    grep -av 'ok\. .* 0 failed\|\.\.\. ok$' | cut -c 1-300 | head -n 40 || true
  echo "--- the end of its output:"
  tail -n 60 "$logs/$name"
  exit 1
}

summary() { # name, file with its output
  case $1 in
    cargo-test | s3)
      awk '/^test result/ { p += $4; f += $6; i += $8 }
        END { printf "%d passed, %d failed, %d skipped\n", p, f, i }' "$2"
      ;;
    quickstart) tail -n 25 "$2" ;;
    containers) grep -aE 'image:|acknowledged|blocks run' "$2" ;;
    chart | kubernetes) grep -aE '^[0-9]+ passed|^Ran|writes|acknowledged' "$2" ;;
    dist-test | from-source) grep -a ^Ran "$2" ;;
    progress) grep -aE '^(Longest|FAULT)| ok$' "$2" ;;
    power-loss | memory) tail -n 1 "$2" ;;
    runbooks) grep -aE '^[0-9]+ passed' "$2" ;;
    fuzz) grep -a executions "$2" ;;
    model) grep -a 'have passed' "$2" ;;
    test | simulation | regressions | simulation-long | simulation-mirror) tail -n 1 "$2" ;;
    code-blocks | console | grpc-client | proxies | envoy | kafka | kafka-core | conformance) tail -n 1 "$2" ;;
  esac
}

has() { command -v "$1" >/dev/null; }

apt_install() {
  local apt=(env DEBIAN_FRONTEND=noninteractive apt-get -o Acquire::Retries=3)
  [ "$(id -u)" -eq 0 ] || apt=(sudo "${apt[@]}")
  # The package lists may be missing, or may name versions that were replaced since.
  "${apt[@]}" install -y --no-install-recommends "$@" ||
    { "${apt[@]}" update && "${apt[@]}" install -y --no-install-recommends "$@"; }
}

conda_install() { # name, version
  local prefix=$tools/conda/$1
  mkdir -p "$tools/bin" "$tools/conda"
  has micromamba && timeout 300 micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "$1=$2" &&
    "$prefix/bin/$1" --version && ln -sf "$prefix/bin/$1" "$tools/bin/$1"
}

# Takes a Rust tool from conda-forge, which takes seconds. Compiles the tool if that is not possible.
tool_install() { conda_install "$@" || cargo install --locked --debug --root "$tools" "$1@$2"; } # name, version

shellcheck_install() { conda_install shellcheck 0.11.0 || apt_install shellcheck; }

debian() { quietly "install $1" apt_install "$@"; } # package...
tool() { has "$1" || quietly "install $1" tool_install "$@"; }
python_with_venv() { python3 -c 'import venv, ensurepip' 2>/dev/null || debian python3 python3-venv; }

install_for() { # step
  case $1 in
    book) python_with_venv; tool mdbook 0.5.2 ;;
    line-lengths) has python3 || debian python3 ;;
    python-lint) python_with_venv; quietly "install ruff" tests/install.sh ruff ;;
    python-types) python_with_venv; quietly "install mypy" tests/install.sh mypy ;;
    shell-lint) has shellcheck || quietly "install shellcheck" shellcheck_install ;;
    deny | advisories) tool cargo-deny 0.19.0 ;;
    workflows) has actionlint || ! has micromamba || quietly "install actionlint" conda_install actionlint 1.7.12 ;;
    proto) has buf || ! has micromamba || quietly "install buf" conda_install buf 1.66.0 ;;
    dist | dist-test) python_with_venv; has objcopy || debian binutils ;;
    test) tool cargo-nextest 0.9.132 ;;
    deploy | grpc-client | proxies | envoy | conformance | connections | scale | soak | memory) python_with_venv ;;
    s3) python_with_venv; { has curl && has openssl; } || debian curl openssl ;;
    code-blocks) python_with_venv; has kcat || debian kcat ;;
    runbooks) python_with_venv; has jq || debian jq ;;
    kafka* | upgrade) install_for code-blocks; has curl || debian curl; has javac || debian default-jdk-headless ;;
    console)
      python_with_venv
      { has chromium && has chromedriver; } || debian chromium chromium-driver fonts-dejavu-core
      ;;
    containers)
      if timeout 10 docker info >/dev/null 2>&1; then
        install_for code-blocks
        has curl || debian curl
        docker compose version >/dev/null 2>&1 || has docker-compose || debian docker-compose
      fi
      ;;
    chart | kubernetes)
      python_with_venv
      has objcopy || debian binutils
      if [ "$(id -u)" -eq 0 ]; then
        has containerd || debian containerd runc
        { has ip && has nft && has openssl && has pgrep; } || debian iproute2 nftables openssl procps
      fi
      ;;
    progress)
      install_for kafka
      { has iptables && has ip && has mkfs.ext4; } || debian iptables iproute2 e2fsprogs
      ;;
    power-loss) python_with_venv; has mkfs.ext4 || debian e2fsprogs ;;
    from-source | hosted-setup) has debootstrap || debian debootstrap ;;
    lint | fuzz) has c++ || debian g++ ;;
  esac
}

# Prints a hash of the committed files on which the result of a step depends.
hash_inputs() { # step
  # No binary is built from the integration tests of the crates.
  local product=(.cargo Cargo.toml Cargo.lock justfile crates proto ':(exclude,glob)crates/*/tests/**') paths
  case $1 in
    regressions) paths=("${product[@]}" tools/testkit tests/{Cargo.toml,lib.rs,sim}) ;;
    simulation-long | simulation-mirror | scenarios | deliberate-bugs)
      paths=("${product[@]}" tools/testkit tests/{Cargo.toml,lib.rs,sim,mutations.rs} :^tests/sim/regressions)
      ;;
    model) paths=(.cargo Cargo.toml Cargo.lock justfile crates/{types,security,record,metadata,replication-core}) ;;
    fuzz) paths=("${product[@]}" fuzz) ;;
    chaos) paths=("${product[@]}" tools/{testkit,chaos} tests/{Cargo.toml,lib.rs,chaos}) ;;
    progress) paths=("${product[@]}" tests/{install.sh,progress,python,kafka}) ;;
    power-loss) paths=("${product[@]}" tests/{install.sh,power-loss,python}) ;;
    kafka | kubernetes | chart | containers | console | from-source) paths=(. :^tests/{sim,mutations.rs} :^fuzz) ;;
    *) paths=(.) ;;
  esac
  git ls-files --stage -- "${paths[@]}" :^.ci/passed-steps | git hash-object --stdin
}

step() { # name, command that runs `just`...
  local name=$1 record=''
  shift
  [ -z "$passed" ] || record="$name ${HIGHWATER_PROFILE:-release} $(hash_inputs "$name")"
  if [ -n "$record" ] && grep -sqxF "$record" "$passed"; then
    echo "== $name: passed earlier"
    return
  fi
  quietly "$name" "$@" just "$name"
  [ -n "$record" ] || return 0
  cp "$logs/$name" "${outputs:?}/$name"
  has_skipped "$name" || echo "$record" >>"$passed"
}

steps() { # step...
  local name lane
  for name; do
    install_for "$name"
    step "$name"
    # A failure in a lane ends the run here, and not after all other steps.
    for lane in "${!lanes[@]}"; do kill -0 "${lanes[$lane]}" 2>/dev/null || join_lane "$lane"; done
  done
}

# Runs steps one after the other in the background. CPU-bound steps get the niceness 19: the tests with real processes
# have timeouts, so they must get the CPU first.
start_lane() { # name, niceness, step...
  local lane=$1 niceness=$2 name
  shift 2
  for name; do install_for "$name"; done
  # Job control gives the steps a process group. `setsid` would also give them an equal share of the CPU, whatever
  # `nice` says (autogroups, see sched(7)).
  set -m
  (
    set +m
    for name; do step "$name" nice -n "$niceness"; done
  ) </dev/null >"$logs/lane-$lane" 2>&1 &
  lanes[$lane]=$!
  set +m
}

# Waits for a lane, and prints its output. Ends this script if one of its steps has failed.
join_lane() { # name
  [ -n "${lanes[$1]:-}" ] || return 0
  local code=0
  wait "${lanes[$1]}" || code=$?
  unset "lanes[$1]"
  cat "$logs/lane-$1"
  [ $code -eq 0 ] || exit 1
}

# Runs everything that a change must pass. All tests share one debug build.
check_change() {
  local -x HIGHWATER_PROFILE=debug
  local clients=(kafka-core grpc-client conformance s3 deploy) name
  steps fmt
  # The other linters and the downloads run while cargo compiles.
  start_lane build 0 lint debug
  steps line-lengths python-lint python-types shell-lint deny book proto workflows ci-scripts
  for name in "${clients[@]}" code-blocks; do install_for "$name"; done
  join_lane build
  start_lane clients 0 "${clients[@]}" simulation
  # The guides use fixed ports, which a Rust test could take.
  steps cargo-test code-blocks
  join_lane clients
}

# The steps that need the production binary, or take too long on a debug build.
# shellcheck disable=SC2034 # `run` and `release-check` use it.
production=(release quickstart kafka runbooks code-blocks containers deploy console grpc-client conformance dist-test)

# The slow steps that search for unknown faults, and need only the CPU. The release check runs them in a lane.
searches=(model regressions simulation-long simulation-mirror scenarios deliberate-bugs)

# Runs the slow steps of a schedule, with new seeds unless FIRST_SEED is set. Goes on after a failure, and fails at the
# end if a step has failed or was skipped. Keeps the output of the steps in target/nightly or target/weekly.
check_scheduled() { # nightly or weekly
  local names=(scale soak) failed=() name hash code=0 kept=${CARGO_TARGET_DIR:-target}/$1
  [ "$1" = weekly ] || names=(cargo-test "${searches[@]}" fuzz progress power-loss memory upgrade)
  hash=$({ date --utc +%FT%T && git rev-parse HEAD; } | sha256sum)
  export FIRST_SEED=${FIRST_SEED:-$((16#${hash:0:12} % 900000000 + 100000000))}
  # The justfile appends up to six zeros, and a seed must fit into the 63 bits of an integer in TOML.
  if ! [[ $FIRST_SEED =~ ^[1-9][0-9]{0,11}$ ]]; then
    echo "error: FIRST_SEED is '$FIRST_SEED', but must be a number from 1 to 999999999999" >&2
    exit 2
  fi
  echo "== $1 check of commit $(git rev-parse HEAD), with FIRST_SEED=$FIRST_SEED"
  rm -rf "$kept"
  mkdir -p "$kept"
  for name in "${names[@]}"; do
    # A failure ends only the subshell.
    (steps "$name") || failed+=("$name")
    [ ! -f "$logs/$name" ] || cp "$logs/$name" "$kept"
  done
  check_no_skips || code=1
  if [ ${#failed[@]} -gt 0 ]; then
    echo "== these steps FAILED, and their output is in $kept: ${failed[*]}"
    echo "To repeat them: FIRST_SEED=$FIRST_SEED .ci/run ${failed[*]}"
    code=1
  fi
  [ $code -ne 0 ] || echo "== all steps passed in $((SECONDS / 60)) min"
  return $code
}

has cc || debian gcc libc6-dev
tool just 1.48.1
