# The checks of Highwater. `just NAME` runs one of them with all its output.
# `.ci/run NAME` first installs the tools that the check needs, and prints its output only if it fails.

set shell := ["bash", "-euo", "pipefail", "-c"]

target := env("CARGO_TARGET_DIR", "target")
binary := target / "release/highwater"
# The build on which the recipes with real clients run: `release`, or `debug` for the one that the Rust tests have.
profile := env("HIGHWATER_PROFILE", "release")
server := target / profile / "highwater"
simulator := target / "sim/highwater-sim"
# The description of a deliberate bug. It is in every binary that has the bugs compiled in.
bug_description := "a batch that a producer sends again is appended again"

# `.ci/run nightly` draws a new FIRST_SEED each time. Recipes append up to six zeros, so it has at most 12 digits.
first_seed := env("FIRST_SEED", "99700")

# The property tests draw their cases from this seed too. `cargo test` alone always uses the seed 1.
export PROPTEST_RNG_SEED := env("PROPTEST_RNG_SEED", first_seed)

# macOS 11 is the first with `pwritev`. Without this variable maturin would set its own, and so cause a second build.
export MACOSX_DEPLOYMENT_TARGET := "11.0"

# List the recipes
help:
    @just --list --unsorted

# Everything that a change must pass
ci:
    .ci/run

# The tests that need the production binary, or take too long on a debug build
production:
    .ci/run production

# The slow checks, with new seeds; goes on after a failure
nightly:
    .ci/run nightly

# Everything that a release must pass, in a clone of HEAD; resumes where it stopped
release-check:
    .ci/release-check

# Generate the code in crates/proto again, after a change in proto/
[group("source")]
generate:
    cargo run --locked -p highwater-proto-generator

# Rewrite the generated pages in docs/reference; fails if one was out of date
[group("source")]
references: generate
    cargo test --workspace --locked --no-fail-fast --test documentation --test reference --bin highwater \
      -- documentation reference

# Check the formatting
[group("source")]
fmt:
    cargo fmt --all --check

# Check that lines have at most 120 columns, also in comments and documents
[group("source")]
line-lengths:
    python3 tests/style/line_lengths.py

# Lint the Python files, and check their formatting; installs the pinned version of ruff
[group("source")]
python-lint:
    ruff=$(tests/install.sh ruff)/bin/ruff; "$ruff" check; "$ruff" format --check

# Check the types of the Python client; installs the pinned version of mypy
[group("source")]
python-types:
    tests/mypy/run.sh

# Lint the shell scripts; needs ShellCheck
[group("source")]
shell-lint:
    git ls-files -z '*.sh' .ci :^.ci/passed-steps | xargs -0 shellcheck --external-sources

# Run clippy, also on the fuzzer; needs a C++ compiler
[group("source")]
lint:
    cargo clippy --workspace --all-targets --features highwater-fuzz/libfuzzer --locked -- -D warnings

# Build the API documentation, without warnings
[group("source")]
doc:
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --features highwater-tests/simulation --no-deps --locked

# Build the book in docs/, and check the links of all pages
[group("source")]
book:
    mdbook build
    python3 tests/docs/links.py

# Check the licenses and sources of the dependencies
[group("source")]
deny:
    cargo deny --locked check licenses bans sources

# Lint the .proto files, check their format, and that highwater.v1 has only grown since its release; skipped without buf
[group("source")]
proto:
    #!/usr/bin/env bash
    set -euo pipefail
    command -v buf >/dev/null || { echo "SKIPPED: buf is not installed"; exit; }
    buf lint proto
    buf format --diff --exit-code proto
    buf breaking proto --against tests/releases/api.binpb

# Lint the hosted workflows; skipped without actionlint
[group("source")]
workflows:
    if command -v actionlint >/dev/null; then actionlint; else echo "SKIPPED: actionlint is not installed"; fi

# Test the scripts in .ci, with a stub in place of just
[group("source")]
ci-scripts:
    tests/ci/run.sh

# Run the Rust tests with nextest, each with a timeout; `just test truncat` runs those with that text in their names
[group("debug build")]
[positional-arguments]
test *arguments:
    cargo nextest run --workspace --locked "$@"

# Run the quick start, with the README's command
[group("debug build")]
cargo-run:
    cargo run -- quickstart

# Build the Rust tests, and with them the server and the simulator
[group("debug build")]
debug:
    cargo test --workspace --locked --no-run

# Run the Rust tests and the doctests, with the README's command
[group("debug build")]
cargo-test:
    cargo test --workspace

# Simulate each stored regression once
[group("debug build")]
simulation: debug
    "{{ target }}/debug/highwater-sim" --regressions tests/sim/regressions --ignore-marks

# Check that tests notice mutations of what has changed in the pure crates since `base`; needs cargo-mutants; not in CI
[group("debug build")]
mutants base="main":
    mkdir -p "{{ target }}/mutants"
    git diff --no-ext-diff --no-color --src-prefix=a/ --dst-prefix=b/ --merge-base "{{ base }}" \
      -- '*.rs' > "{{ target }}/mutants/changes.diff"
    cargo mutants --in-diff "{{ target }}/mutants/changes.diff" --output "{{ target }}/mutants" --gitignore=true \
      --package=highwater-{types,views,settings,metrics,security,record} \
      --package=highwater-{replication-core,metadata,diagnostics,coordination}

# Test the client of object stores with a real server: minio or seaweedfs
[group("debug build")]
s3 server="minio":
    timeout 900 tests/s3/run.sh {{ server }}

# Build the production binary
[group("release binary")]
release:
    cargo build --release --locked -p highwater-cli

[private]
server:
    @"{{ just_executable() }}" {{ profile }}

# Build an archive, a Python wheel and the image for this machine, into target/dist
[group("release binary")]
dist: release
    deploy/dist.sh

# Test the files of `dist`, and run the examples for pytest from the wheel
[group("release binary")]
dist-test: dist
    python3 tests/dist/check.py

# Run the quick start
[group("release binary")]
quickstart: release
    timeout 600 "{{ binary }}" quickstart

# Run the code blocks of the README and of the guides
[group("real clients")]
code-blocks: server
    cargo build --workspace --locked --example readme --example queue
    timeout 600 python3 tests/docs/run.py "{{ server }}"

# Stage each incident of docs/runbooks, and resolve it with the commands of its runbook; needs jq
[group("real clients")]
[positional-arguments]
runbooks *arguments: server
    timeout 900 python3 tests/docs/runbooks.py "{{ server }}" "$@"

# Test the image, Compose under faults, and the code blocks that need Docker; skipped if no Docker engine runs
[group("release binary")]
containers: release
    timeout 1500 tests/containers/run.sh "{{ binary }}"

# Lint the files in deploy/
[group("real clients")]
deploy: server
    timeout 900 tests/deploy/check.sh "{{ server }}"

# Lint the Helm chart, and install it on a real Kubernetes; skipped if this machine can't run one
[group("release binary")]
chart: release
    timeout 900 tests/kubernetes/run.sh "{{ binary }}"

# Open the console in Chromium
[group("real clients")]
console: server
    timeout 600 tests/console/run.sh "{{ server }}"

# Test gRPC with generated stubs, and the Python client, also under faults; takes pytest's arguments
[group("real clients")]
[positional-arguments]
grpc-client *arguments: server
    timeout 1200 tests/grpc-clients/run.sh "{{ server }}" "$@"

# Test with Kafka's own clients; takes pytest's arguments
[group("real clients")]
[positional-arguments]
kafka *arguments: server
    timeout 2400 tests/kafka/run.sh "{{ server }}" "$@"

# The part of `kafka` that each change must pass: records, groups, transactions, administration and released data
[group("real clients")]
kafka-core: (kafka "test_groups.py" "test_records.py" "test_transactions.py" "test_places.py" "test_admin.py" \
  "test_interop.py" "test_released_data.py" "test_public_names.py")

# Test the guide's configuration for Envoy, which you install yourself; not in CI or in the release check
[group("release binary")]
envoy: release
    timeout 600 tests/grpc-clients/run.sh "{{ binary }}" proxies.py -k envoy

# Compare responses with those recorded from Apache Kafka
[group("real clients")]
conformance: server
    timeout 900 tests/conformance/run.sh "{{ server }}"

# Measure this build with librdkafka, beside Kafka or other binaries: `just bench Kafka=/opt/kafka`
[group("release binary")]
[positional-arguments]
bench *arguments: release
    tests/bench/run.sh --output "{{ target }}/bench" "Highwater={{ binary }}" "$@"

# Measure situations of production size, also with other binaries: `just scale old=./highwater --only start`; needs root
[group("release binary")]
[positional-arguments]
scale *arguments: release
    tests/python/run.sh tests/scale/run.py "Highwater={{ binary }}" "$@"

# Measure what clients notice beside thousands of silent or slow connections
[group("release binary")]
[positional-arguments]
connections *arguments: release
    tests/python/run.sh tests/connections/measure.py "{{ binary }}" "$@"

# Store the data, the names and the gRPC API of this version in tests/releases, for the checks of later builds
[group("before a release")]
record-release: release
    buf build proto --exclude-source-info --output tests/releases/api.binpb
    tests/python/run.sh tests/kafka/public_names.py "{{ binary }}" tests/releases/names.txt
    tests/python/run.sh tests/kafka/released_data.py "{{ binary }}" \
      "tests/releases/$("{{ binary }}" --version | cut -d ' ' -f 2).tar.xz"

# Check the dependencies against the RustSec database
[group("before a release")]
advisories:
    cargo deny --locked check advisories

# Type-check all targets for macOS, from Linux; needs micromamba, or rustup's target aarch64-apple-darwin
[group("before a release")]
macos:
    tests/macos/check.sh

# Package the client and the crates that it needs, and build each from its archive
[group("before a release")]
package:
    cargo package --locked --package=highwater-{types,security,views,record,proto,env,limits,tls,client}

# Run `docker compose up` from source, and again after changes; needs root, Docker, debootstrap and micromamba
[group("before a release")]
from-source:
    timeout 7200 tests/containers/from-source.sh

# Run the set-up of the hosted CI job in a bare Debian container; needs the same as `from-source`
[group("before a release")]
hosted-setup:
    timeout 3600 tests/containers/hosted-setup.sh

# Create a debug build of the previous release, or of another commit
[group("before a release")]
previous-release commit="":
    #!/usr/bin/env bash
    set -euo pipefail
    commit="{{ commit }}"
    # The first row of the table of releases is the newest.
    [ -n "$commit" ] || commit=$(grep -m 1 -oE '`[0-9a-f]{40}`' docs/internals/releasing.md | tr -d '`')
    previous=$(realpath -m "{{ target }}/previous/$(git rev-parse "$commit")")
    mkdir -p "$previous"
    git archive "$commit" | tar -x -C "$previous"
    (cd "$previous" && CARGO_TARGET_DIR=target CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
      cargo build --locked -p highwater-cli)
    ln -sf "$previous/target/debug/highwater" "{{ target }}/previous/highwater"

# Upgrade a cluster of the previous release, roll it back, and verify its data; takes another commit instead
[group("before a release")]
upgrade commit="": release (previous-release commit)
    HIGHWATER_PREVIOUS=$(realpath "{{ target }}/previous/highwater") \
      timeout 900 tests/kafka/run.sh "{{ binary }}" upgrade.py

# Upgrade, evict, break, scale and renew a release of the Helm chart under load
[group("before a release")]
kubernetes: release
    timeout 3600 tests/kubernetes/run.sh "{{ binary }}" --all

# Check that the simulation catches each deliberate bug
[group("before a release")]
deliberate-bugs:
    cargo test --locked --profile sim -p highwater-tests --features mutations --test mutations -- --nocapture
    grep -aqF -- "{{ bug_description }}" "{{ simulator }}"

# Check that the release binary contains no deliberate bug
[group("before a release")]
no-deliberate-bugs: release
    ! grep -aqF -- "{{ bug_description }}" "{{ binary }}"

# Build the optimized simulator; shares its build with `deliberate-bugs`, and turns no bug on
[group("before a release")]
simulator:
    cargo build --locked --profile sim -p highwater-tests --features mutations

# Replay the schedules that reach the repairs of earlier bugs
[group("before a release")]
regressions: simulator
    "{{ simulator }}" --regressions tests/sim/regressions

# Simulate the scenarios that neither random seeds nor the deliberate bugs run
[group("before a release")]
scenarios seeds="2": simulator
    for faults in left-behind rejoin stale shrink stale-epoch-cache deposed controllers-restart double-vote \
      bit-rot returned wiped corrupt-returns-first; do \
      "{{ simulator }}" --seeds {{ seeds }} --seed {{ env("FIRST_SEED", "1") }} --size large --minutes 0.1 \
        --faults "$faults" --workloads table,acks,hasty,transactions; \
    done

# Simulate random seeds. They follow from `first_seed`, so a second attempt runs the one that has failed
[group("before a release")]
simulation-long seeds="300": simulator
    "{{ simulator }}" --seeds {{ seeds }} --seed {{ first_seed }}000

# Simulate random seeds with two clusters, of which one mirrors the other
[group("before a release")]
simulation-mirror seeds="200": simulator
    "{{ simulator }}" --mirror --seeds {{ seeds }} --seed {{ first_seed }}000

# Run random histories of the model of replication, optimized and on all cores. Their seeds follow from `first_seed`
[group("before a release")]
model histories="1000000":
    MODEL_HISTORIES={{ histories }} MODEL_FIRST_SEED={{ first_seed }}000000 \
      cargo test --locked --profile sim -p highwater-replication-core --test model -- --nocapture random_histories

# Run a cluster of real processes under load and faults; the driver shares its build with the tests
[group("before a release")]
chaos minutes="10": release
    cargo build --workspace --features highwater-tests/simulation --locked --bin highwater-chaos
    "{{ target }}/debug/highwater-chaos" --binary "{{ binary }}" --minutes {{ minutes }}

# Check that real clients resume while one node stays faulty: `just progress paused cut-nodes`; skipped without root
[group("before a release")]
progress *faults: release
    timeout 3600 tests/progress/run.sh "{{ binary }}" {{ faults }}

# Test the guide's configuration for nginx; needs micromamba
[group("before a release")]
proxies: release
    PATH="$(tests/install.sh nginx nginx=1.31.1)/bin:$PATH" \
      timeout 600 tests/grpc-clients/run.sh "{{ binary }}" proxies.py -k nginx

# Check that nothing acknowledged is lost when all nodes lose power, on real file systems; skipped without root
[group("before a release")]
power-loss rounds="8": release
    timeout 3600 tests/power-loss/run.sh "{{ binary }}" --rounds {{ rounds }}

# Check that overloads stay within control groups of 512 MiB and 2 GiB; takes pytest's arguments; skipped without root
[group("before a release")]
[positional-arguments]
memory *arguments: server
    timeout 3600 tests/python/pytest.sh "{{ server }}" --capture=no tests/memory "$@"

# Check that memory, descriptors and disk space level off while clients come and go; needs at least 60 minutes for that
[group("before a release")]
soak minutes="120": release
    tests/soak/run.sh "{{ binary }}" --minutes {{ minutes }} --output "{{ target }}/soak"

# Run each fuzz target; needs a C++ compiler
[group("before a release")]
fuzz seconds="60":
    fuzz/run.sh {{ seconds }}
