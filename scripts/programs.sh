#!/bin/sh
# Sets up, builds what changed, then runs real programs on mounts of it; arguments are those of test/programs/main.ts.
set -eu
cd "$(dirname "$0")/.."
sh scripts/setup.sh --programs
sh scripts/build.sh programs >&2
export WEIR_TEST_DIST=1
exec node --import tsx test/programs/main.ts "$@"
