#!/bin/sh
# Runs the quick tests, in parallel by file. They need no server, no mount and no build.
set -u
cd "$(dirname "$0")/.." || exit 1
sh scripts/setup.sh --no-fuse || exit 1
exec node --import tsx scripts/run-tests.ts unit
