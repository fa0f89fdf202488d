# Packs, unpacks and copies trees. libfuse 2 drops some timestamps and treats hard links as separate
# files (docs/guides/fuse.md).
if [ "$TRANSPORT" = native ]; then links=; else links=%n; fi
listing() { (cd "$1" && find . ! -type d -printf "%p %M %s $links %l %T@\n" | sort); }
mkdir tree
if [ "$SHORT" ]; then cp -r "$REPOSITORY/scripts/tests" tree; else cp -r "$REPOSITORY"/{src,test,scripts/tests} tree; fi
head -c 3000000 /dev/zero | tr '\0' x >tree/large
head -c 5000 tree/large >tree/part
ln -s tests tree/link
chmod 640 tree/large
find tree ! -type d -exec touch -h -d '2001-02-03 04:05:06.789' {} +
ln tree/large tree/hard
mkdir tree/empty
# Wait for cached attributes to expire: tar treats a new link count as a changed file.
if [ "$TRANSPORT" = native ]; then sleep 1.1; fi

tar --format=posix -C tree -cf - . | tee tree.tar | tar -C . -tf - | wc -l
mkdir unpacked
tar -C unpacked -xf tree.tar
diff -r --no-dereference tree unpacked
if [ "$TRANSPORT" != native ]; then diff <(listing tree) <(listing unpacked); fi

rsync -aH --delete tree/ synced/
echo "rsync again:"
rsync -aHi --delete tree/ synced/
diff <(listing tree) <(listing synced)
rm -r synced/tests
echo more >>synced/part
touch synced/other
rsync -aHi --delete --omit-dir-times tree/ synced/ | sort | tail -n 5
diff <(listing tree) <(listing synced)

cp -a --reflink=auto tree copied
diff <(listing tree) <(listing copied)
diff -r --no-dereference tree copied
rm -r unpacked synced copied
ls
