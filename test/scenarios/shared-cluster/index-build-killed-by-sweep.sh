#!/usr/bin/env bash
# Data sets that are synced at once all succeed.
# Each sync drops an index, and the sweep that follows must spare the parts that other builds are writing.
. "$(dirname "$0")/../lib.sh"
start
token=$(cat .weir/owner-token); url=$(sed -n 's/ *publicUrl: //p' .weir/weir.yaml)/api/v1
api() { echo "$(curl -sS -m 100 -w ' %{http_code}' -H "Authorization: Bearer $token" "$url/$1" --json "$2" 2>&1)"; }
one() {
  mkdir "ufs$1"; echo x >"ufs$1/f"
  api mounts "{\"path\": \"/d$1\", \"uri\": \"file://$work/ufs$1\", \"immutable\": true}" >/dev/null
  for _ in $(seq 10); do api files/sync "{\"path\": \"/d$1\"}" >>said; done
}
loops=; for i in 1 2 3 4 5 6 7 8; do one $i & loops+=" $!"; done; wait $loops
grep -vxm1 ' 204' said
expect "80 syncs succeed" "$(grep -cx ' 204' said) syncs succeed"
