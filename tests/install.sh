#!/usr/bin/env bash
# Installs a tool of the tests into target/tools, and prints its directory. Installs it again when its packages change,
# or if the last installation was interrupted. Concurrent calls wait for each other.
#   tests/install.sh python               the virtual environment of all Python tests; needs Python with venv
#   tests/install.sh ruff                 the linter and formatter for Python; needs Python with venv
#   tests/install.sh mypy                 the type checker for Python, with protoc; needs Python with venv
#   tests/install.sh older-clients        older versions of Kafka's Python clients, for PYTHONPATH
#   tests/install.sh jars                 Kafka's Java client
#   tests/install.sh NAME PACKAGE...      packages of conda-forge; needs micromamba
set -euo pipefail
cd "$(dirname "$0")/.."
name=${1:?the name of a tool}; shift
tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools")
directory=$tools/$name
export PIP_QUIET=1 PIP_DISABLE_PIP_VERSION_CHECK=1

case $name in
  python)
    wanted=$(python3 -VV && cat tests/python/requirements.txt)
    install() {
      python3 -m venv "$directory"
      # Most modules are never imported, so Python compiles each on first use.
      "$directory/bin/pip" install --no-compile --requirement tests/python/requirements.txt
    }
    ;;
  ruff)
    wanted=ruff==0.17.9
    install() {
      python3 -m venv "$directory"
      "$directory/bin/pip" install "$wanted"
    }
    ;;
  mypy)
    wanted=$(python3 -VV && cat tests/mypy/requirements.txt tests/python/requirements.txt)
    install() {
      python3 -m venv "$directory"
      "$directory/bin/pip" install --no-compile --requirement tests/mypy/requirements.txt \
        --constraint tests/python/requirements.txt
    }
    ;;
  older-clients)
    wanted=$(cat tests/kafka/requirements-older.txt)
    install() {
      tests/python/run.sh -m pip install --no-deps --target "$directory" \
        --requirement tests/kafka/requirements-older.txt
    }
    ;;
  jars)
    wanted=$(cat tests/kafka/requirements-java.txt tests/kafka/jars.py)
    install() {
      tests/python/run.sh -m pip download --no-deps --dest "$directory" --requirement tests/kafka/requirements-java.txt
      python3 tests/kafka/jars.py "$directory" "$directory" >/dev/null
      rm "$directory"/*.whl
    }
    ;;
  *)
    wanted=${*:?the packages of conda-forge}
    # All environments share micromamba's package cache.
    install() {
      flock "$tools/micromamba.lock" \
        micromamba create --yes --quiet --prefix "$directory" --channel conda-forge "$@"
    }
    ;;
esac

mkdir -p "$tools"
exec 9>"$directory.lock"
flock 9
# The stamp has the path, because an environment does not work after it was moved.
stamp=$directory/.installed
if [ "$(cat "$stamp" 2>/dev/null)" != "$directory $wanted" ]; then
  rm -rf "$stamp" "$directory"
  install "$@" >&2
  echo "$directory $wanted" >"$stamp"
fi
echo "$directory"
