#!/usr/bin/env bash
# In a bucket that was shared with chmod, a second user can write beside the first user's object.
. "$(dirname "$0")/../lib.sh"
start; mkdir mnt/d; chmod 777 mnt/d
write_as() { # NAME UID KEY
  weir user add "$1" --ids "$2:3000" >/dev/null && api_env=$(weir token create --s3 "$1") || exit 2
  via_weir status PUT "/$3" -H content-type:text/plain --data-binary text
}
expect "200 200" "$(write_as ann 3001 table/one) $(write_as bob 3002 table/two)"
