#!/usr/bin/env bash
# The log of a running job reaches the bucket in about a minute, also if ">" has replaced the log of an earlier run.
# A log with a new name is the control.
. "$(dirname "$0")/../lib.sh"
s3 PUT ""; put reused.log "earlier run"; start; mount_bucket
jobs=; for log in new.log reused.log; do
  (echo "this run"; exec sleep 100) >mnt/d/$log & jobs+=" $!"
done
within 70 stored new.log "this run" || { kill $jobs; exit 2; }
until stored reused.log "this run" || ((SECONDS > 90)); do sleep 1; done
seen=$(s3 GET /reused.log); kill $jobs; wait $jobs
expect "this run" "$seen"
