#!/bin/sh
# Runs a command in a virtual environment that has clients/python and its pinned test packages.
# The environment is created on first use. Only the command writes to standard output.
#
#   python.sh [-r MORE_REQUIREMENTS] COMMAND...
set -eu
cd "$(dirname "$0")/.."
package=clients/python more=/dev/null
if [ "${1:-}" = -r ]; then
  more=$2
  shift 2
fi
digest() { sha256sum | cut -c 1-12; }
mkdir -p node_modules/.cache
venv=$(realpath node_modules/.cache)/python-$({ python3 -V && cat $package/requirements.txt; } | digest)

# install STAMP VERSION ARGUMENT...: runs pip unless the stamp says that this version is installed.
install() {
  stamp=$venv/$1.stamp version=$2
  shift 2
  [ "$(cat "$stamp" 2>/dev/null)" != "$version" ] || return 0
  rm -f "$stamp"
  "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile "$@"
  echo "$version" >"$stamp"
}
(
  flock 9
  [ -e "$venv/pinned.stamp" ] || { echo "Installing Python packages …" && python3 -m venv --clear "$venv"; }
  install pinned yes --only-binary=:all: -r $package/requirements.txt
  [ "$more" = /dev/null ] || install "$(digest <"$more")" yes -c $package/requirements.txt -r "$more"
  sources=$(find $package -name '*.py' -o -name '*.toml' | sort | xargs sha256sum | digest)
  install weir "$sources" --no-deps --no-build-isolation --force-reinstall ./$package
  sh scripts/build.sh programs
) 9>"$venv.lock" >&2

# Modules are compiled on first import. Without that cache, every process starts very slowly.
unset PYTHONDONTWRITEBYTECODE
export VIRTUAL_ENV="$venv" PATH="$venv/bin:$PATH"
export WEIR_TEST_CLI="node '$PWD/dist/programs/cli/main.js'"
exec "$@"
