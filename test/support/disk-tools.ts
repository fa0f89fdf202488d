/**
 * A script for `sh -e` that copies, unpacks and edits files in an empty working directory, and
 * compares them with the local disk. It prints nothing, not even a warning, if all is well.
 */
export const diskTools = String.raw`
exec 2>&1
from=$(mktemp -d)
trap 'chmod -R u+w "$from"; rm -r "$from"' EXIT
mkdir "$from/sealed"
echo one | tee "$from/file" >"$from/sealed/file"
ln -s file "$from/link"
chmod 640 "$from/file"
chmod -R a-w "$from/sealed"
[ "$(id -u)" != 0 ] || chown -hR 1234:1234 "$from"
find "$from" -exec touch -h -d 2020-01-01 {} +
list() { (cd "$1"; find . -printf '%p %M %TF %l\n' | sort); }
same() { [ "$1" = "$2" ] || echo "Expected $2, found $1"; }

cp -a "$from" copy
mkdir unpacked
tar c --owner 1234 --group 1234 -C "$from" . | tar xp -C unpacked
for each in copy unpacked; do
  diff -r "$from" $each
  same "$(list $each)" "$(list "$from")"
done
cp -p /etc/passwd foreign
install -m 755 "$from/file" tool
sed -i s/one/two/ copy/file
same "$(cat copy/file) $(stat -c %a copy/file) $(stat -c '%a %u:%g' tool)" "two 640 755 $(id -u):$(id -g)"
`;
