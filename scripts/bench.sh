#!/bin/sh
# Builds, then runs a benchmark on the same compiled programs that users run. Only the benchmark
# writes to standard output. Arguments are passed to bench/main.ts.
set -eu
cd "$(dirname "$0")/.."
sh scripts/build.sh programs >&2
export WEIR_TEST_DIST=1
exec node --import tsx bench/main.ts "$@"
