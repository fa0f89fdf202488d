#!/usr/bin/env bash
# A user whom the identity provider takes out of a group can no longer open that group's files.
# That must also hold on the user's running mount, for a file that was only listed and never opened.
. "$(dirname "$0")/../lib.sh"
echo '["staff","ml"]' >groups.json
node -e '
const fs = require("fs"), text = (x) => Buffer.from(JSON.stringify(x)).toString("base64url");
const server = require("http").createServer((request, response) => {
  const iss = `http://${request.headers.host}`, iat = Math.floor(Date.now() / 1000);
  const claims = { iss, sub: "nina", aud: "weir", iat, exp: iat + 600, groups: JSON.parse(fs.readFileSync("groups.json")) };
  const answers = {
    "/device": { device_code: "d", user_code: "u", verification_uri: iss, expires_in: 600, interval: 1 },
    "/token": { access_token: "a", token_type: "bearer", refresh_token: "r", id_token: `${text({ alg: "RS256" })}.${text(claims)}.AA` },
  };
  const settings = { issuer: iss, token_endpoint: `${iss}/token`, device_authorization_endpoint: `${iss}/device` };
  response.writeHead(200, { "content-type": "application/json" }).end(JSON.stringify(answers[request.url] ?? settings));
}).listen(0, "127.0.0.1", () => fs.writeFileSync("port", String(server.address().port)));' & provider=$!
trap 'timeout 30 weir fuse unmount "$work/nina" >/dev/null 2>&1; finish; kill $provider' EXIT
within 30 test -s port || exit 2
cat >weir.yaml <<END
security:
  oidc:
    issuer: http://127.0.0.1:$(cat port)
    renewIntervalMs: 2000
    rules: [{ claim: groups, value: staff, role: user }, { claim: groups, value: ml, groups: [3000] }]
END
start
mkdir -m 750 mnt/ml && chgrp 3000 mnt/ml && echo secret >mnt/ml/a && echo secret >mnt/ml/b || exit 2
weir fs persist --wait /ml >/dev/null 2>&1 && weir cert issue client --dir .weir/certs --out public >/dev/null || exit 2
as_nina() { WEIR_CONFIG=$work/public/weir.yaml XDG_STATE_HOME=$work/state weir "$@"; }
as_nina login </dev/null || exit 2
mkdir nina; as_nina fuse mount nina -o "token_file=$(echo "$work"/state/weir/logins/weir-*[0-9a-f])" --foreground >nina.log 2>&1 &
within 30 mountpoint -q nina || { cat nina.log; exit 2; }
sleep 12 # Directories that another client has just changed are not leased.
ls nina/ml && cat nina/ml/a || exit 2

echo '["staff"]' >new.json; mv new.json groups.json
is_refused() { as_nina fs cat /ml/b 2>&1 | grep -q 'may not'; }
within 30 is_refused || exit 2
is_closed() { ! cat nina/ml/b && ! cat nina/ml/a && ! ls nina/ml; }
# The bound is below the lifetime of the listing and of its block token.
seen=refused; within 15 is_closed || seen="read the directory"
expect "on the mount: refused" "on the mount: $seen"
