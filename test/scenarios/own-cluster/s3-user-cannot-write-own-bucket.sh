#!/usr/bin/env bash
# An ordinary user who starts a cluster and mounts a bucket with their own keys can change what is already in it.
. "$(dirname "$0")/../as-user.sh"
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; put raw/a.csv one; put raw/b.csv two; put raw/c.csv three; start; mount_bucket
cd mnt/d/raw || exit 2; ls -la
refused=0
for change in 'echo more >>a.csv' 'touch new' 'mkdir out' 'mv b.csv moved.csv' 'rm -f c.csv'; do
  sh -c "$change" || refused=$((refused + 1))
done
expect "0 of 5 changes refused" "$refused of 5 changes refused" || exit 1

cd "$work"; settle; weir fs unmount /d >/dev/null || exit 2
mkdir hot; put old/deep/a.csv one
weir fs mount /d --layer "hot=file://$work/hot" --layer "cold=s3://$bucket" --write hot -o "cold.endpoint=$AWS_ENDPOINT_URL" \
  -o cold.accessKey=@env:AWS_ACCESS_KEY_ID -o cold.secretKey=@env:AWS_SECRET_ACCESS_KEY || exit 2
within 5 ls mnt/d/old; echo more >>mnt/d/old/deep/a.csv && touch mnt/d/old/deep/new
expect "in a union: 0" "in a union: $?"
