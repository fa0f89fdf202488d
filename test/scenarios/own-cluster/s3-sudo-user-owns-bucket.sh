#!/usr/bin/env bash
# A user who starts a cluster through sudo owns the objects of a bucket, and can create files at its top.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; put raw/a.csv one; echo "fuse: { allowOther: true }" >weir.yaml
SUDO_UID=2001 SUDO_GID=2002 start; mount_bucket
setpriv --reuid 2001 --regid 2002 --clear-groups sh -c 'cd mnt/d && touch top raw/new && mv raw/a.csv raw/b.csv' || exit 1
owner() { weir fs stat --json /d/raw/b.csv | jq -r '"\(.uid):\(.gid)"'; }
weir fs update-mount /d -o uid=7 || exit 1; given=$(owner)
weir fs update-mount /d --unset uid || exit 1
expect "7:2002, then 2001:2002" "$given, then $(owner)"
