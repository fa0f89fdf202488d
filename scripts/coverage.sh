#!/bin/sh
# Runs test suites, and reports in dist/coverage/index.html which lines of src/ they executed.
#
#   coverage.sh [SUITE...]    default: unit simulation smoke
set -eu
cd "$(dirname "$0")/.."
sh scripts/setup.sh --npm-only
[ $# -gt 0 ] || set -- unit simulation smoke
exec node_modules/.bin/c8 sh scripts/test.sh "$@"
