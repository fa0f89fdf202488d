#!/usr/bin/env bash
# A user whom a host file's ACL shuts out cannot read it through Weir either.
. "$(dirname "$0")/../lib.sh"
mkdir ufs; echo canary | tee ufs/denied >ufs/masked; chgrp 21050 ufs/masked
python3 - <<'PY' || exit 2
import os, struct
def acl(path, uid, named, group, mask, other):
    rows = [(1, 6, -1), (2, named, uid), (4, group, -1), (16, mask, -1), (32, other, -1)]
    os.setxattr(path, "system.posix_acl_access", b"\2\0\0\0" + b"".join(struct.pack("<HHi", *r) for r in rows))
acl("ufs/denied", 21002, 0, 4, 4, 4)  # everyone but 21002
acl("ufs/masked", 21001, 6, 0, 6, 0)  # only root and 21001
PY
start; mount_local; weir user add eve --ids 21002:21050 >/dev/null && token=$(weir token create eve 2>/dev/null) || exit 2
direct=$(setpriv --reuid 21002 --regid 21050 --clear-groups cat ufs/denied ufs/masked 2>/dev/null | grep -c canary)
through=$(for f in denied masked; do WEIR_TOKEN=$token weir fs cat /d/$f 2>/dev/null; done | grep -c canary)
expect "$direct readable" "$through readable"
