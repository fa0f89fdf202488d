#!/bin/sh
# Prints the places in src/ that decode a file without src/lib/user-text.ts, and fails if there are
# any. Node's "utf8" keeps a byte order mark, and silently replaces the bytes of other encodings.
cd "$(dirname "$0")/.." || exit 1

# These read only files that Weir or the system writes.
exempt='^src/(master|fuse|lib/os|lineage/sandbox|worker/tiers|client/short-circuit)/'
exempt="$exempt"'|^src/cli/host/(files|layout|publish|supervisor|systemd)\.ts'
exempt="$exempt"'|/(mount-users|stop-channel|approvals|mount-state|package|gpus|shared-files|host-users)\.ts'
exempt="$exempt"'|["`]/(proc|sys)/'

! grep -rnEi '(readFile(Sync)?|createReadStream)\(.*("utf-?8"|\)\.toString\(\))' src --include='*.ts' |
  grep -vE "$exempt"
