#!/bin/sh
# Runs `npm start` and its tour in a temporary copy of the sources. It writes to its directory, and
# the user of scripts/as-user.sh does not own this one.
set -eu
cd "$(dirname "$0")/../.."
copy=$(mktemp -d "${TMPDIR:-/tmp}/weir-start-XXXXXX")
trap 'rm -rf --one-file-system "$copy"' EXIT
cp -R package.json package-lock.json tsconfig.json tsconfig.build.json dashboard scripts src "$copy"
ln -s "$PWD/node_modules" "$copy"
cd "$copy"
npm start --no-update-notifier -- --once --ports auto
