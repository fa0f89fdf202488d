#!/usr/bin/env bash
# Default mount: once a new file is closed, its directory's mtime stays put (pjdfstest open/00.t, 38-39).
. "$(dirname "$0")/../lib.sh"
start; mount_local; mkdir mnt/d/top; moved=0
for i in 1 2 3 4; do
  d=mnt/d/top/$i; mkdir $d
  exec 3>$d/f; stat $d >/dev/null; sleep 0.2; exec 3>&-
  before=$(stat -c '%y %z' $d); sleep 2.2
  [ "$before" = "$(stat -c '%y %z' $d)" ] || moved=$((moved + 1))
done
expect "0 of 4 directories changed by themselves" "$moved of 4 directories changed by themselves"
