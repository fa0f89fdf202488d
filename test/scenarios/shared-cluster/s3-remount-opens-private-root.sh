#!/usr/bin/env bash
# The root of a mounted bucket is made private. It stays so when it is mounted again, like the root of a disk or an export.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket
chmod 700 mnt/d && echo secret >mnt/d/f && weir fs persist --wait /d >/dev/null 2>&1 || exit 2
weir fs cat --as 2002:2002 /d/f 2>&1 | grep -q 'may not' || exit 2
weir fs unmount /d || exit 2
mount_bucket
seen=refused; [ "$(weir fs cat --as 2002:2002 /d/f)" != secret ] || seen="read the file"
expect "another user: refused" "another user: $seen"
