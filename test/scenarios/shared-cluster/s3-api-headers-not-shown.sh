#!/usr/bin/env bash
# An object of a mounted bucket has the same ETag, headers and tags when it is read through Weir.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; echo text | gzip >f.gz; put f @f.gz -H content-encoding:gzip -H x-amz-meta-team:blue -H x-amz-tagging:k=v
start; mount_bucket; api_key
facts() { echo $(for name in etag content-type content-encoding x-amz-meta-team; do header f $name; done) "tags=$(s3 GET '/f?tagging=' | grep -c '<Tag>')"; }
expect "$(facts)" "$(via_weir facts)"
