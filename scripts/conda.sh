#!/bin/sh
# Prints the prefix of an environment with the given conda-forge packages. The environment is
# created on first use.
#
#   conda.sh NAME PACKAGE=VERSION...
set -eu
cd "$(dirname "$0")/.."
name=$1
shift
mkdir -p node_modules/.cache
prefix=$(realpath node_modules/.cache)/conda-$name-$(echo "$*" | sha256sum | cut -c 1-12)
(
  flock 9
  [ ! -e "$prefix/installed.stamp" ] || exit 0
  installer=$(command -v micromamba || command -v mamba || command -v conda) || {
    echo "Cannot install $*: micromamba, mamba and conda are all missing." \
      "Hint: install one of them; see https://mamba.readthedocs.io"
    exit 1
  }
  echo "Installing from conda-forge: $* …"
  rm -rf "$prefix"
  "$installer" create --quiet --yes --prefix "$prefix" --override-channels -c conda-forge "$@"
  touch "$prefix/installed.stamp"
) 9>"$prefix.lock" >&2
echo "$prefix"
