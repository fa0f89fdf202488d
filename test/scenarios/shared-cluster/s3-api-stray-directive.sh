#!/usr/bin/env bash
# s3fs-fuse sends a metadata directive with the plain upload of "cp -p". Other servers ignore it.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket; api_key
upload() { status PUT "/$1" -H content-type:text/plain -H x-amz-metadata-directive:REPLACE --data-binary text; }
expect "$(upload f)" "$(via_weir upload g)"
