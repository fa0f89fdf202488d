# Saves files as editors do: replaces the file and keeps a backup until the save succeeds.
cp "$REPOSITORY/docs/reference/cli.md" text
chmod 640 text
sed -i 's/the/THE/g' text
sed -i.bak 's/THE/the/g' text
cmp text "$REPOSITORY/docs/reference/cli.md"
stat -c '%a %s' text text.bak
perl -i -pe 's/mount/MOUNT/' text

# As vim does with backupcopy=no.
save() {
  : >4913 && rm 4913
  mv text 'text~'
  (umask 077 && cat "$BESIDE/changed" >text)
  chmod 640 text
  sync text
  rm 'text~'
}
if [ "$SHORT" ]; then count=2; else count=50; fi
for i in $(seq $count); do
  # A reader that has the old file open still sees the old text.
  exec 3<text
  printf 'line %s\n' "$i" | cat - text >"$BESIDE/changed"
  save
  cat <&3 | wc -l
  exec 3<&-
done
head -n 9 text
md5sum text
ls -A
