#!/bin/sh
# Sets up, builds, and runs a benchmark on the compiled programs that users run. Only the benchmark
# writes to standard output. Arguments are passed to bench/main.ts.
set -eu
cd "$(dirname "$0")/.."
sh scripts/setup.sh --npm-only >&2
sh scripts/build.sh programs >&2
export WEIR_TEST_DIST=1
exec node --import tsx bench/main.ts "$@"
