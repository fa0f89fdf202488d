#!/usr/bin/env bash
# While a program rewrites a file through the mount, GetObject returns the old content, as the bucket does.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; put f old; start; mount_bucket; api_key
mkfifo feed; dd if=feed of=mnt/d/f status=none & writer=$!
exec 3>feed; sleep 3
seen="bucket=$(s3 GET /f) weir=$(via_weir s3 GET /f -w '/%{http_code}')"; echo new >&3; exec 3>&-; wait $writer
expect "bucket=old weir=old/200" "$seen"
