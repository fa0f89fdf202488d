#!/bin/sh
# Checks types, lint, imports, retry loops, UFS schemes, decoding and format. All checks run even if
# one fails.
cd "$(dirname "$0")/.." || exit 1
PATH=$PWD/node_modules/.bin:$PATH
status=0

# check WHAT HINT COMMAND …
check() {
  what=$1 hint=$2
  shift 2
  if output=$("$@" 2>&1); then
    echo "check: $what ok"
  else
    printf '%s\n' "$output" "check: $what FAILED${hint:+; hint: $hint}"
    status=1
  fi
}

# Also catches errors that would keep `npm run build` from emitting type declarations.
check types "" tsc --declaration
check "dashboard types" "" tsc -p dashboard
check lint "" oxlint --type-aware --format unix
check imports "" node --import tsx scripts/check-imports.ts
check retries "use src/lib/retry" sh scripts/check-retries.sh
check schemes "ask src/lib/ufs-capabilities.ts" sh scripts/check-schemes.sh
check "user text" "use src/lib/user-text.ts" sh scripts/check-user-text.sh
check docs "" node --import tsx scripts/generate-docs.ts --check
check format "npm run format" biome format .
exit $status
