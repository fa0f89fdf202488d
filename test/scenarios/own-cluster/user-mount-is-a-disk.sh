#!/usr/bin/env bash
# On an ordinary user's mount, tar restores times, a directory with an open file can be removed, and restarts keep files open.
. "$(dirname "$0")/../as-user.sh"
. "$(dirname "$0")/../lib.sh"
mkdir release; printf 'parser.c: parser.y\n\tfalse\n' >release/Makefile
touch -d '2020-01-01 UTC' release/parser.y; touch -d '2020-01-02 UTC' release/parser.c
tar cf release.tar --sort=name release || exit 2
start; mount_local
tar xf release.tar -C mnt/d || exit 2
make -sC mnt/d/release; made=$?
expect "2020-01-02, make exits 0" "$(date -u -r mnt/d/release/parser.c +%F), make exits $made" || exit 1

python3 -c 'import tempfile
with tempfile.TemporaryDirectory(dir="mnt/d") as path: file = open(path + "/open", "w")' || exit 1

# The mount's own process may not open this file, but its holder may lock it.
exec 8>mnt/lock; echo x >&8; chmod 0 mnt/lock; weir fs chmod 200 /lock
flock 8 || exit 1
exec 8>&-

echo kept >mnt/f; sync mnt/f; exec 7<mnt/f
weir fuse restart mnt || exit 1
kill -9 "$(weir fuse ls --json | jq --arg m "$work/mnt" '.[] | select(.directory == $m) | .pid')" || exit 2
expect kept "$(cat <&7)" || exit 1
exec 7<&-
weir fuse profile mnt --duration 1s --interval 0 >/dev/null
