#!/bin/sh
# The one gate of the code: types, lint, imports, format. All of them run, so that one call shows everything.
cd "$(dirname "$0")/.." || exit 1
PATH=$PWD/node_modules/.bin:$PATH
status=0

# check WHAT CURE COMMAND …
check() {
  what=$1 cure=$2
  shift 2
  if said=$("$@" 2>&1); then
    echo "check: $what ok"
  else
    printf '%s\n' "$said" "check: $what FAILED${cure:+; hint: $cure}"
    status=1
  fi
}

# With what may hinder `npm run build` from telling the types of a module to others.
check types "" tsc --declaration
check lint "" oxlint --type-aware --format unix
check imports "" node --import tsx scripts/check-imports.ts
check docs "" node --import tsx scripts/generate-docs.ts --check
check format "npm run format" biome format .
exit $status
