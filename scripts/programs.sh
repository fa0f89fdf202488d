#!/bin/sh
# Sets up, builds, and runs real programs on Weir mounts. See test/programs/main.ts for options.
set -eu
cd "$(dirname "$0")/.."
sh scripts/setup.sh --programs
sh scripts/build.sh programs >&2
export WEIR_TEST_DIST=1
exec node --import tsx test/programs/main.ts "$@"
