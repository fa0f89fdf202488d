#!/usr/bin/env bash
# A file of mode 0600 stays private when its data set is shared.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket
(umask 077; echo secret >mnt/d/labels) && echo image >mnt/d/image && weir fs persist --wait /d >/dev/null 2>&1 || exit 2
weir fs cat --as 2002:2002 /d/labels 2>&1 | grep -q 'may not' || exit 2
weir fs update-mount /d --immutable && weir fs update-mount /d --shared || exit 2
sleep 3; ls -ln mnt/d/labels
[ "$(weir fs cat --as 2002:2002 /d/image)" = image ] || { echo "the shared file cannot be read"; exit 1; }
seen=refused; [ "$(weir fs cat --as 2002:2002 /d/labels)" != secret ] || seen="read the file"
expect "another user: refused" "another user: $seen"
