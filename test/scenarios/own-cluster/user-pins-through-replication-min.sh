#!/usr/bin/env bash
# An ordinary user holds space in the cache only within a share, by a pin or with --replication-min.
. "$(dirname "$0")/../lib.sh"
start
weir user add bob --ids 2001:2001 >/dev/null && weir cert issue client --name bob --out bob >/dev/null || exit 2
mkdir mnt/bob; head -c 20000000 /dev/urandom >mnt/bob/f
chown -R 2001:2001 mnt/bob; weir fs persist --wait /bob >/dev/null || exit 2
bob() { WEIR_CONFIG=$work/bob/weir.yaml weir "$@"; }
bob whoami >/dev/null || exit 2
isPinned() { [ "$(weir fs df | grep ^pinned | xargs)" = "pinned $1" ]; }

for flag in --pin --replication-min=2; do
  bob policy set /bob "$flag" 2>&1 | grep 'needs a share of the cache' || exit 1
done
expect '[]' "$(weir policy ls --json)" || exit 1

weir policy set /bob --cache-max 100MB && bob policy set /bob --replication-min 2 || exit 1
within 60 isPinned "40.0 MB" || { weir fs df; exit 1; }
bob fs shares | grep -E '^/bob .* 40.0 MB +40.0 MB' || { bob fs shares; exit 1; }
weir policy clear /bob cache-share || exit 1
within 60 isPinned "0 B" || { weir fs df; exit 1; }
