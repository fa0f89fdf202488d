#!/usr/bin/env bash
# A model directory with symbolic links, as Hugging Face's cache has, is made a data set. The links still lead to the files.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; start; mount_bucket
mkdir mnt/d/blobs mnt/d/snapshot && echo weights >mnt/d/blobs/a1 && ln -s ../blobs/a1 mnt/d/snapshot/model.bin || exit 2
weir fs persist --wait /d >/dev/null 2>&1; [ "$(cat mnt/d/snapshot/model.bin)" = weights ] || exit 2
weir fs update-mount /d --immutable || exit 2
sleep 3; ls -l mnt/d/snapshot
expect weights "$(cat mnt/d/snapshot/model.bin 2>&1 | head -1)"
