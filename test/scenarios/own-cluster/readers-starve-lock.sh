#!/usr/bin/env bash
# An exclusive lock is granted although readers on another mount always overlap, and nested shared locks do not deadlock.
. "$(dirname "$0")/../lib.sh"
start; mount_local
mkdir other; weir fuse mount other >/dev/null || exit 2
trap 'touch "$work/stop"; wait $readers; weir fuse unmount "$work/other" >/dev/null 2>&1; finish' EXIT
touch mnt/d/lock; within 20 test -e other/d/lock || exit 2
locker='
import fcntl, os, sys, time
family, path, mode = sys.argv[1:]
lock, file = getattr(fcntl, family), open(path, "r+")
while not os.path.exists("stop"):
    lock(file, getattr(fcntl, mode))
    if mode == "LOCK_EX": break
    open("reading-" + family, "w").close(); time.sleep(0.5); lock(file, fcntl.LOCK_UN)'
for family in flock lockf; do
  for _ in 1 2 3; do python3 -c "$locker" $family mnt/d/lock LOCK_SH & readers+=" $!"; sleep 0.17; done
  within 20 test -e reading-$family || exit 2
  timeout 30 python3 -c "$locker" $family other/d/lock LOCK_EX; seen+="$? "
done
touch stop; wait $readers

# The writer waits for the outer lock, whose holder waits for a child that is queued behind the writer.
timeout 60 flock -s mnt/d/lock sh -c 'touch outer; sleep 2; flock -s mnt/d/lock true' & nested=$!
within 20 test -e outer || exit 2
timeout 60 flock other/d/lock true; seen+="$? "
wait $nested; seen+=$?
expect "0 0 0 0" "$seen"
