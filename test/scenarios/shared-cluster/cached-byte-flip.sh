#!/usr/bin/env bash
# One damaged byte in a cached copy must not reach a reader of the mount while the UFS has the right data.
. "$(dirname "$0")/../lib.sh"
mkdir ufs; { printf MARKER-A; head -c 600000 /dev/urandom; } >ufs/f
start; mount_local; weir fs load /d >/dev/null || exit 2
copies=$(grep -rlaF MARKER-A $(grep -ho '/dev/shm/weir-[0-9a-f]\+' .weir/weir.yaml | sort -u) .weir/ssd)
[ -n "$copies" ] || { echo "set-up: no cached copy found"; exit 2; }
for c in $copies; do
  at=$(grep -abom1 MARKER-A "$c" | cut -d: -f1)
  printf B | dd of="$c" bs=1 seek=$((at + 7)) conv=notrunc status=none
done
cat mnt/d/f >seen
expect MARKER-A "$(head -c 8 seen)" && cmp seen ufs/f
