#!/bin/sh
# Runs compose.yaml for real, where a docker engine is at hand (DOCKER_HOST or the local socket): builds, brings up,
# writes and reads a file, kills the leader's container, reads and writes again, takes everything down and
# up again, and reads files that were dirty.
#   WEIR_BASE=NAME:TAG   another base image than the default
set -eu
cd "$(dirname "$0")/.."
if docker compose version >/dev/null 2>&1; then compose="docker compose"; else compose=docker-compose; fi
command -v "${compose%% *}" >/dev/null 2>&1 && docker info >/dev/null 2>&1 || {
  echo "Cannot run compose.yaml: no Docker engine responds. Hint: start one, and set DOCKER_HOST if it is remote" >&2
  exit 1
}
compose="$compose --project-name weir-compose-test --file compose.yaml"
export WEIR_HTTP_PORT="${WEIR_HTTP_PORT:-19989}"
export WEIR_S3_API_PORT="${WEIR_S3_API_PORT:-19988}"
say() { printf '%s\n' "· $*"; }
weir() { $compose exec -T cli weir "$@"; }
fail() {
  printf '%s\n' "✗ $*" >&2
  $compose ps >&2
  $compose logs --tail=30 >&2
  exit 1
}
trap '$compose down --volumes --timeout 10 >/dev/null 2>&1' EXIT INT TERM

say "building"
$compose build >build.log 2>&1 || { tail -n 30 build.log >&2; rm -f build.log; exit 1; }
rm -f build.log
say "up"
$compose up -d >/dev/null 2>&1 || fail "the services did not come up"
leader_of() { weir status --json 2>/dev/null | sed -n 's/.*"leader":"\([^"]*\)".*/\1/p'; }
live_workers() { weir status --json 2>/dev/null | grep -o '"state":"live"' | wc -l; }
until_up() {
  tries=0
  while [ -z "$(leader_of)" ] || [ "$(live_workers)" -lt 2 ]; do
    tries=$((tries + 1))
    [ "$tries" -lt 60 ] || fail "no leader and two workers within a minute"
    sleep 1
  done
}
until_up
leader=$(leader_of)
say "leader $leader, two workers"

for expected in "master-1 ca.crt master.pem secret" "worker-1 ca.crt secret worker.pem" \
  "nats ca.crt nats.conf nats.pem" "cli admin.pem ca.crt" "gateway ca.crt gateway.pem"; do
  found=$($compose exec -T "${expected%% *}" ls /etc/weir/certs | xargs)
  [ "$found" = "${expected#* }" ] || fail "${expected%% *} has the credentials: $found"
done
weir status >&2 || fail "the cluster has problems"
say "each service has only its own credentials"

date >expected.$$
trap 'rm -f expected.$$; $compose down --volumes --timeout 10 >/dev/null 2>&1' EXIT INT TERM
weir fs put - /before <expected.$$ >/dev/null || fail "a file could not be written"
[ "$(weir fs cat /before)" = "$(cat expected.$$)" ] || fail "the file has the wrong content"
say "a file written and read"

within_a_minute() {
  for _ in $(seq 60); do "$@" && return; sleep 1; done
  return 1
}
is_healthy() { [ "$(docker inspect -f '{{.State.Health.Status}}' "$($compose ps -q "$1")")" = healthy ]; }
for service in master-1 master-2 master-3 worker-1 worker-2 gateway; do
  within_a_minute is_healthy $service || fail "$service is not healthy"
done
has_link() { link=$($compose logs cli | grep -o "https://localhost:$WEIR_HTTP_PORT/#token=[A-Za-z0-9._-]*"); }
within_a_minute has_link || fail "no sign-in link was printed"
http() { $compose exec -T cli curl -fsS --noproxy '*' --cacert /etc/weir/certs/ca.crt "$@"; }
http -H "Authorization: Bearer ${link##*=}" https://gateway:19999/api/v1/whoami | grep -q '"admin"' ||
  fail "the link does not sign the admin in"
http https://gateway:19999/ | grep -qi '<html' || fail "the dashboard is not served"
[ "$($compose port gateway 19999)" = "127.0.0.1:$WEIR_HTTP_PORT" ] || fail "the gateway is not on loopback"
[ "$($compose port gateway 19990)" = "127.0.0.1:$WEIR_S3_API_PORT" ] || fail "the S3 API is not on loopback"
say "all services healthy; the printed link signs in"

$compose kill -s SIGKILL "$leader" >/dev/null 2>&1
[ "$(weir fs cat /before)" = "$(cat expected.$$)" ] || fail "the file cannot be read without $leader"
weir fs put - /after <expected.$$ >/dev/null || fail "nothing can be written without $leader"
[ "$(weir fs cat /after)" = "$(cat expected.$$)" ] || fail "the second file has the wrong content"
say "$leader killed: $(leader_of) leads, a file read and another written"

# New containers have an empty /dev/shm and new host names.
weir fs put --write-type MUST_CACHE - /cached <expected.$$ >/dev/null || fail "no MUST_CACHE file"
weir run --in /after --out /output -- cp '{in}' '{out}' >/dev/null || fail "the job failed"
{ $compose down && $compose up -d; } >/dev/null 2>&1 || fail "the services did not come up again"
stored=$($compose exec -T worker-1 cat /var/lib/weir/root/output) || true
[ "$stored" = "$(cat expected.$$)" ] || fail "the job's output was not persisted"
until_up
[ "$(weir fs cat /cached)" = "$(cat expected.$$)" ] || fail "the MUST_CACHE file was lost"
say "down and up: nothing lost"

$compose down --volumes --timeout 10 >/dev/null 2>&1 || fail "down failed"
say "down"
echo "1 passed, 0 failed"
