#!/bin/sh
# Runs a command with the major version of Node that the Dockerfile names, from conda-forge.
#
#   with-image-node.sh COMMAND...
set -eu
: "${1:?Expected a command, such as: npm test}"
scripts=$(dirname "$0")
# First, because npm ci empties node_modules, where Node is installed.
sh "$scripts/setup.sh" --npm-only >&2
major=$(sed -n 's/^ARG BASE=node:\([0-9]*\).*/\1/p' "$scripts/../Dockerfile")
prefix=$(sh "$scripts/conda.sh" "node-$major" "nodejs=$major")
# The environment's other programs, such as openssl, must not hide the system's.
mkdir -p "$prefix/node-only"
ln -sf ../bin/node ../bin/npm ../bin/npx "$prefix/node-only"
PATH=$prefix/node-only:$PATH
echo "Using Node $(node --version)" >&2
exec "$@"
