#!/usr/bin/env bash
# The type, metadata and tags of a PutObject reach the mounted bucket.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket; api_key
via_weir put f text -H x-amz-meta-team:blue -H x-amz-tagging:k=v; within 40 stored f text || exit 2
expect "text/plain blue tags=1" "$(header f content-type) $(header f x-amz-meta-team) tags=$(s3 GET '/f?tagging=' | grep -c '<Tag>')"
