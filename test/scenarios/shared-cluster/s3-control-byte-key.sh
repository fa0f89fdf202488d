#!/usr/bin/env bash
# A key with byte 0x01 does not block a rename of its directory.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; put a/x%01y 1; put a/z 2; start; mount_bucket; ls mnt/d/a >/dev/null; mv mnt/d/a mnt/d/b; settle
expect "0 2" "$(s3 GET "" | grep -ao '<Key>a/' | wc -l) $(s3 GET /b/z)"
