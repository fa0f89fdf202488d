#!/usr/bin/env bash
# One PutObject makes one object in the mounted bucket.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket; api_key
via_weir put a/b/c/f text; within 40 stored a/b/c/f text || exit 2
expect "a/b/c/f" "$(keys)"
