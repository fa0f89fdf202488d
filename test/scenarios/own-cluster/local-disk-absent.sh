#!/usr/bin/env bash
# The disk behind a local mount is away for a while. A file synced meanwhile is refused, or is there afterwards.
. "$(dirname "$0")/../lib.sh"
mkdir disk ufs; mount -t tmpfs -o size=8m disk disk && mount --bind disk ufs || exit 2
trap 'umount -l "$work/ufs" "$work/disk"; finish' EXIT
echo old >disk/old; start; mount_local; cat mnt/d/old >/dev/null || exit 2
umount -l ufs || exit 2
echo new >mnt/d/new && sync mnt/d/new || { expect refused refused; exit; }
within 15 test -e ufs/new && echo "written to the bare directory under the disk's mount point"
mount --bind disk ufs || exit 2
weir fs sync /d >/dev/null; sleep 3 # what the first access after 60 s does
weir status | head -3
expect new "$(cat mnt/d/new 2>&1)"
