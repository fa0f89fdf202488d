#!/usr/bin/env bash
# While a 0700 directory with more than 1,000 files is renamed in a bucket, its files stay private at their old keys.
# Another user must not be able to read them through a second mount of that bucket.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; put 'private/f[1000-2099]' secret --parallel --no-progress-meter; start; mount_bucket
weir fs chmod 700 /d/private && weir fs persist --wait /d >/dev/null 2>&1 || exit 2
code() { s3 GET "/$1" -o /dev/null -w '%{http_code}'; }
has_marker() { [ "$(code private/)" = 200 ]; }
within 20 has_marker || exit 2
weir fs mount /view "s3://$bucket" --read-only --overlap -o "endpoint=$AWS_ENDPOINT_URL" \
  -o accessKey=@env:AWS_ACCESS_KEY_ID -o secretKey=@env:AWS_SECRET_ACCESS_KEY >/dev/null || exit 2
weir user add bob --ids 2002:2002 >/dev/null && token=$(weir token create bob 2>/dev/null) || exit 2
gateway=$(sed -n 's/^  publicUrl: //p' .weir/weir.yaml)
as_bob() { curl -sS -m 30 -H "Authorization: Bearer $token" "$gateway/api/v1/files/content?path=$1"; }
as_bob /d/private/f2099 | grep -q PermissionDenied || exit 2

weir fs mv /d/private /d/renamed || exit 2
end=$((SECONDS + 80))
while has_marker; do ((SECONDS < end)) || exit 2; sleep 0.1; done
seen=refused; [ "$(as_bob /view/private/f2099)" != secret ] || seen="read the file"
expect "the other user: refused" "the other user: $seen"
