#!/usr/bin/env bash
# A bucket that refuses 500 uploads neither floods the logs nor is asked about each file, and logs rotate.
. "$(dirname "$0")/../lib.sh"
node -e '
const fs = require("fs"), http = require("http");
const server = http.createServer((req, res) => {
  if (req.method !== "PUT" || !fs.existsSync("deny")) {
    const { method, headers, url } = req;
    const onResponse = (answer) => answer.pipe(res.writeHead(answer.statusCode, answer.headers));
    return req.pipe(http.request(process.argv[1] + url, { method, headers }, onResponse).on("error", () => res.destroy()));
  }
  fs.appendFileSync("refused", "\n");
  req.resume().on("end", () => res.writeHead(403).end("<Error><Code>AccessDenied</Code></Error>"));
}).listen(0, "127.0.0.1", () => fs.writeFileSync("port", `${server.address().port}`));
' "$AWS_ENDPOINT_URL" >/dev/null 2>&1 & proxy=$!
trap 'rm -f "$work/deny"; finish; kill $proxy' EXIT
within 30 test -s port || exit 2
echo 'logs: { fileBytes: 1MiB, rotatedFiles: 1 }' >weir.yaml
s3 PUT ""; start; AWS_ENDPOINT_URL=http://127.0.0.1:$(cat port) mount_bucket; ls mnt/d; touch deny
for i in $(seq 500); do echo $i >mnt/d/$i; done
all_stuck() { weir status | grep -q '500 of 500 queued'; }
within 120 all_stuck || exit 2
size() { cat .weir/logs/* | wc -c; }
before=$(size); asked=$(wc -l <refused); sleep 30; grown=$(($(size) - before)); asked=$(($(wc -l <refused) - asked))
mb=$((grown * 172800 / 30 / 1000000)); ((mb >= 100)) || mb="under 100"
expect "under 100 MB in 48 h" "$mb MB in 48 h" || exit 1
((asked < 50)) || { echo "$asked uploads in 30 s"; exit 1; }

for name in worker-1 master-1 supervisor; do
  yes filler | head -c 2M >>.weir/logs/$name.log
done
for name in worker-1 master-1 supervisor; do
  within 30 test -s .weir/logs/$name.log.1 || { echo "$name.log was not rotated"; exit 1; }
done
rm deny
within 90 sh -c '[ "$(weir status --json | jq .pendingWriteback)" = 0 ]'
