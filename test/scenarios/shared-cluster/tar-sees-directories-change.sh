#!/usr/bin/env bash
# tar archives a newly mounted tree that nobody changes without a warning: listing a directory does not alter its stat.
. "$(dirname "$0")/../lib.sh"
for tree in one two; do mkdir -p ufs/$tree/sub; for i in 1 2 3; do echo $i | tee ufs/$tree/$i >ufs/$tree/sub/$i; done; done
start; mount_local
tar cf one.tar -C mnt/d one; archived=$?
expect "tar exits 0" "tar exits $archived" || exit 1
shown() { stat -c '%s bytes, %b blocks, %h links, %y %z' mnt/d/two; }
before=$(shown); ls mnt/d/two >/dev/null; sleep 1.5
expect "$before" "$(shown)" || exit 1
mkdir -p mnt/d/new/{a,b}
expect "a new directory: 4 links" "a new directory: $(stat -c %h mnt/d/new) links"
