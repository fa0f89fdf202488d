#!/usr/bin/env bash
# A file keeps its ETag in the S3 API while its bytes stay the same.
# DuckDB sends no If-Match, but compares the ETags of its range reads,
# so a query fails if write-back ends while it runs.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket; api_key
weir fs update-mount /d -o maxBytesPerSecond=1MB >/dev/null || exit 2
head -c 15M /dev/urandom >mnt/d/table
etag() { via_weir s3 GET /table -r 0-9 -o /dev/null -D - | tr -d '\r' | sed -n 's/^etag: //Ip'; }
before=$(etag); [ -n "$before" ] || exit 2
[ "$(status HEAD /table -I)" = 404 ] || { echo "set-up: write-back was too quick"; exit 2; }
timeout 80 weir fs persist --wait /d >/dev/null 2>&1 || exit 2
expect "$before" "$(etag)"
