#!/usr/bin/env bash
# Removing files frees a full disk within seconds, except for open ones, and the stuck upload follows.
. "$(dirname "$0")/../lib.sh"
disk=$(mktemp -d)
trap 'exec 3<&-; rm -f mnt/d/new mnt/e/new; finish; umount -l "$disk/d" "$disk/e"; rm -r "$disk"' EXIT
for each in d e; do
  mkdir "$disk/$each" && mount -t tmpfs -o size=20m,nr_inodes=20 storage "$disk/$each" && mkdir "$disk/$each/data" || exit 2
  for i in 1 2 3 4; do head -c 4M /dev/urandom >"$disk/$each/data/old$i"; done
done
mkdir "$disk/d/data/tree"; mv "$disk/d/data/old3" "$disk/d/data/tree"
start
for each in d e; do weir fs mount /$each "file://$disk/$each/data" >/dev/null || exit 2; done
uses() { (($(du -sm "$disk/$1" | cut -f1) <= $2)); } # DISK MIB
freed() { within 40 uses "$@" && seen=freed || seen="still used"; expect freed "$seen" || exit 1; }

head -c 6M /dev/urandom >new; cp new mnt/d/new
stuck() { weir status | grep -q 'no space left'; }
within 30 stuck || exit 2
sum=$(md5sum <"$disk/d/data/old4"); exec 3<mnt/d/old4
rm -r mnt/d/old* mnt/d/tree
within 40 cmp new "$disk/d/data/new" || { echo "the upload is still stuck"; exit 1; }
freed d 10
expect "$sum" "$(md5sum <&3)" || exit 1
exec 3<&-
freed d 6

# The delete waits behind a chown and a rename of its directory, which wait for the upload.
mkdir mnt/d/dir; mv mnt/d/new mnt/d/dir/old; head -c 8M /dev/urandom | tee new >mnt/d/dir/kept
within 30 cmp new "$disk/d/data/dir/kept" || exit 2
head -c 7M /dev/urandom >new; cp new mnt/d/dir/tmp; mv mnt/d/dir/tmp mnt/d/dir/kept
within 30 stuck || exit 2
chown 7:7 mnt/d/dir; mv mnt/d/dir mnt/d/moved; rm mnt/d/moved/old
within 40 cmp new "$disk/d/data/moved/kept" || { echo "the delete is still blocked"; exit 1; }

# Another program fills the disk, so no write of Weir's fails.
cat /dev/zero >"$disk/e/other" 2>/dev/null
rm mnt/e/old1; mv mnt/e/old2 mnt/e/old3
freed e 12
# It also takes the last inode, which the directory for deleted files would need.
rmdir "$disk/e/data/.weir-tmp-unlinked" || exit 2
for i in $(seq 20); do touch "$disk/e/$i"; done 2>/dev/null
rm mnt/e/old4
freed e 8
