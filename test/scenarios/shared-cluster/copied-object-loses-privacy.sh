#!/usr/bin/env bash
# S3 clients move a file by CopyObject and DeleteObject. A file of mode 0600 must stay private, as with cp or mv on a mount.
. "$(dirname "$0")/../lib.sh"
start; mount_local
weir user add ann --ids 2001:2001 >/dev/null && api_env=$(weir token create --s3 ann) || exit 2
chown 2001:2001 mnt/d && echo secret >mnt/d/old && chown 2001:2001 mnt/d/old && chmod 600 mnt/d/old || exit 2
weir fs cat --as 2002:2002 /d/old 2>&1 | grep -q 'may not' || exit 2
[ "$(via_weir status PUT /new -H x-amz-copy-source:d/old)$(via_weir status DELETE /old)" = 200204 ] || exit 2
weir fs persist --wait /d >/dev/null 2>&1; ls -ln mnt/d/new ufs/new
seen=refused; [ "$(weir fs cat --as 2002:2002 /d/new)" != secret ] || seen="read the file"
expect "another user: refused" "another user: $seen"
