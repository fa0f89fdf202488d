# Sourced by each script: a throwaway cluster in a temporary directory, and a few S3 helpers.
# With SHARED_CLUSTER, the script uses the running cluster in that directory, and empties it at exit.
work=${SHARED_CLUSTER:-$(mktemp -d)}; chmod 755 "$work"; cd "$work" || exit 2
finish() {
  cd "$work"; timeout 90 weir stop >/dev/null 2>&1; cd /
  rm -rf --one-file-system "$work" $(grep -ho '/dev/shm/weir-[0-9a-f]\+' "$work/.weir/weir.yaml" 2>/dev/null | sort -u)
}
empty() {
  cd "$work" || exit 2
  for path in $(weir fs mounts --json | jq -r '.[].path | select(. != "/")'); do weir fs unmount --force "$path"; done
  for user in $(weir user ls --json | jq -r '.[] | select(.uid != 0).name'); do weir user rm "$user"; done
  for name in $(weir fs ls --json / | jq -r '.[].name'); do weir fs rm -r "/$name"; done
  find . -mindepth 1 -maxdepth 1 ! -name mnt ! -name .weir ! -name log -exec rm -rf --one-file-system {} +
} >/dev/null
if [ -n "$SHARED_CLUSTER" ]; then trap empty EXIT; else trap finish EXIT; fi

start() { # [FLAG…]
  [ -z "$SHARED_CLUSTER" ] || return 0
  # The background process may open the log late, and an earlier start's would pass for its own.
  rm -f log
  env -u AWS_ACCESS_KEY_ID -u AWS_SECRET_ACCESS_KEY setsid weir start --ports auto "$@" >log 2>&1 </dev/null &
  within 90 grep -q 'The cluster stays up' log || { cat log; exit 2; }
}
start_small() { # two workers of 64 MiB each
  echo "worker: { blockSizeBytes: 4194304, tiers: [{ medium: SSD, directories: [$work/tier], quotaBytes: 67108864 }] }" >weir.yaml
  start
  weir status --json | grep -q 67108864 || { echo "set-up: the tier size was ignored"; exit 2; }
}
within() { local end=$((SECONDS + $1)); shift; until "$@" >/dev/null 2>&1; do ((SECONDS < end)) || return 1; sleep 0.5; done; }
expect() { echo "expected '$1', seen '$2'"; [ "$1" = "$2" ]; }
settle() { timeout 20 weir fs persist /d >/dev/null 2>&1; sleep 4; }
mount_local() { mkdir -p ufs; weir fs mount /d "file://$work/ufs" "$@" >/dev/null || exit 2; sleep 1; }

bucket=b$$-$RANDOM
s3() { # VERB PATH [CURL OPTION…]
  curl -sS -m 60 --path-as-is --aws-sigv4 aws:amz:us-east-1:s3 -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
    -H x-amz-content-sha256:UNSIGNED-PAYLOAD -X "$1" "${@:3}" "$AWS_ENDPOINT_URL/$bucket$2"
}
put() { s3 PUT "/$1" -H content-type:text/plain --data-binary "${@:2}"; }
header() { s3 GET "/$1" -o /dev/null -D - | tr -d '\r' | sed -n "s/^$2: \([^;]*\).*/\1/Ip"; }
mount_bucket() {
  weir fs mount /d "s3://$bucket" -o "endpoint=$AWS_ENDPOINT_URL" -o accessKey=@env:AWS_ACCESS_KEY_ID \
    -o secretKey=@env:AWS_SECRET_ACCESS_KEY >/dev/null || exit 2
  sleep 1
}

# Requests to Weir's own S3 API, where the directory /d is the bucket "d".
api_key() { api_env=$(weir token create --s3) || exit 2; }
via_weir() { (eval "$api_env"; bucket=d; "$@"); } # runs s3, put, header, status or keys against Weir
status() { s3 "$@" -o /dev/null -w '%{http_code}'; }
keys() { s3 GET "?list-type=2" | grep -o '<Key>[^<]*' | cut -c6- | paste -sd' '; }
stored() { [ "$(s3 GET "/$1")" = "$2" ]; } # KEY CONTENT
