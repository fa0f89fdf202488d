#!/usr/bin/env bash
# A user who replaces a mounted private directory with their own does not receive its unpersisted files.
. "$(dirname "$0")/../lib.sh"
mkdir -m 700 ufs; start; mount_local; ls mnt/d >/dev/null
exec 3>mnt/d/notes || exit 2 # an empty file is not written back while it is open
mv ufs original; install -d -m 755 -o 21002 ufs
weir fs sync /d >/dev/null 2>&1 3>&-
echo canary >&3; exec 3>&-
reported() { weir writeback ls | grep -q -- --accept-disks; }
within 30 reported && report=yes || report=no
leaked=$(ls ufs)
weir fs update-mount /d --accept-disks >/dev/null || exit 2
within 60 test -e ufs/notes
expect "leaked: , reported: yes, accepted: canary" "leaked: $leaked, reported: $report, accepted: $(cat ufs/notes)"
