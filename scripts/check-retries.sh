#!/bin/sh
# Prints hand-written retry loops, backoff and pauses in src/, and fails if there are any
# (src/lib/retry/retry.ts).
cd "$(dirname "$0")/.." || exit 1

counted_loop='for \(let (attempts?|tries|retries|polls|restarts|failures) = [0-9]'
backoff='Math\.min\(2 \* (this\.#|state\.)?(pause|retry|delay|backoff)Ms|Ms \* 2 \*\*|Ms \*= 2'
unnamed_pause='\bsleep\([0-9]'
other_timer='import \{[^}]*setTimeout[^}]*\} from "node:timers/promises"'

# The tour paces a display.
! grep -rnE "$counted_loop|$backoff|$unnamed_pause|$other_timer" src --include='*.ts' |
  grep -vE '^src/(lib/retry/|cli/tour/)'
