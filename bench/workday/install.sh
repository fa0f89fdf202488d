#!/bin/sh
# Prints the prefix of an environment with Python, rsync, and the packages of requirements.txt, both
# installed and as wheels. Unlike a virtual environment, it needs no interpreter in root's home.
set -eu
cd "$(dirname "$0")"
name=bench-workday-$(sha256sum <requirements.txt | cut -c 1-8)
prefix=$(sh ../../scripts/conda.sh "$name" python=3.15.1 pip=26.2.1 rsync=3.4.4)
pip() { "$prefix/bin/python" -m pip --quiet --disable-pip-version-check "$@" -r requirements.txt >&2; }
if [ ! -e "$prefix/wheels.stamp" ]; then
  pip download --only-binary=:all: --dest "$prefix/wheels"
  pip install --no-index --find-links "$prefix/wheels" --root-user-action=ignore
  touch "$prefix/wheels.stamp"
fi
echo "$prefix"
