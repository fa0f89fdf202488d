#!/usr/bin/env bash
# PutObject makes a new object: the old one's public ACL and gzip encoding must not stick to it.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; echo old | gzip >old.gz; put f @old.gz -H x-amz-acl:public-read -H content-encoding:gzip
start; mount_bucket; api_key
via_weir put f secret -H x-amz-acl:private; within 40 stored f secret || exit 2
expect "anonymous=403 encoding=" \
  "anonymous=$(curl -s -o /dev/null -w '%{http_code}' "$AWS_ENDPOINT_URL/$bucket/f") encoding=$(header f content-encoding)"
