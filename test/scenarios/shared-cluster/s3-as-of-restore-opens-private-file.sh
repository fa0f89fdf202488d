#!/usr/bin/env bash
# A tree that is copied back from --as-of, to undo a deletion, keeps its owners, modes and links.
. "$(dirname "$0")/../lib.sh"
start; s3 PUT "" >/dev/null || exit 2
s3 PUT '?versioning=' --data-binary '<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>' || exit 2
mount_bucket
mkdir -p mnt/d/p/v1 && cd mnt/d/p || exit 2
echo secret >token; chmod 600 token; echo true >run.sh; chmod 755 run.sh; echo w >v1/model; ln -s v1 current; chown -hR 2001:2001 .
cd "$work"; show() { (cd mnt/d/p; stat -c '%n %A %u' current run.sh token | xargs); }
before=$(show); weir fs persist --wait /d >/dev/null || exit 2
sleep 2; instant=$(date -u +%FT%TZ); sleep 2
rm -rf mnt/d/p; weir fs persist --wait /d >/dev/null || exit 2
weir fs mount /old "s3://$bucket" --as-of "$instant" -o "endpoint=$AWS_ENDPOINT_URL" -o accessKey=@env:AWS_ACCESS_KEY_ID \
  -o secretKey=@env:AWS_SECRET_ACCESS_KEY >/dev/null || exit 2
weir fs cp --recursive --preserve /old/p /d/p >/dev/null || exit 2
sleep 2; echo "uid 2002 reads the token: $(weir fs cat --as 2002:2002 /d/p/token 2>&1)"
expect "$before" "$(show)"
