#!/bin/sh
# Runs tests. The arguments are those of run-tests.ts, which installs what the chosen suites need.
set -eu
cd "$(dirname "$0")/.."
sh scripts/setup.sh --npm-only
exec node --import tsx scripts/run-tests.ts "$@"
