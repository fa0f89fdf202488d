#!/usr/bin/env bash
# A multipart upload that awaits a retry is aborted when its mount is removed or made read-only.
# Another cluster's is kept, and a failure to abort is logged.
. "$(dirname "$0")/../lib.sh"
node -e '
const fs = require("fs"), http = require("http");
const server = http.createServer((req, res) => {
  const { method, headers, url } = req;
  const isRefused = /partNumber=2\b/.test(url) || (method === "DELETE" && fs.existsSync("deny"));
  if (isRefused) return req.resume().on("end", () => res.writeHead(403).end("<Error><Code>AccessDenied</Code></Error>"));
  const onResponse = (answer) => answer.pipe(res.writeHead(answer.statusCode, answer.headers));
  req.pipe(http.request(process.argv[1] + url, { method, headers }, onResponse).on("error", () => res.destroy()));
}).listen(0, "127.0.0.1", () => fs.writeFileSync("port", `${server.address().port}`));
' "$AWS_ENDPOINT_URL" >/dev/null 2>&1 & proxy=$!
trap 'finish; kill $proxy' EXIT
within 30 test -s port || exit 2
s3 PUT ""; start; head -c 80M /dev/zero >large
uploads() { s3 GET "?prefix=$1&uploads=" | grep -o '<UploadId>' | wc -l; }
records() { keys | grep -o 'weir-tmp-uploads/' | wc -l; }
has() { [ "$(uploads "$1") $(records)" = "$2" ]; }
interrupt() { # NAME
  AWS_ENDPOINT_URL=http://127.0.0.1:$(cat port) mount_bucket
  weir fs put large "/d/$1" >/dev/null || exit 2
  within 60 sh -c 'weir writeback ls --json | grep -qi denied' && has "$1" "1 2" || { echo "set-up: $(uploads "$1") uploads"; exit 2; }
}
id=$(s3 POST "/foreign?uploads=" | grep -o '<UploadId>[^<]*' | cut -c11-)
put .weir-tmp-uploads/0/md5.0.other "{\"key\":\"foreign\",\"uploadId\":\"$id\"}"

interrupt first
weir fs unmount --force /d || exit 2
within 30 has first "0 1" || { echo "the unmount left $(uploads first) uploads"; exit 1; }

interrupt second
weir fs rm /d/second && within 90 weir fs update-mount /d --read-only || exit 2
within 30 has second "0 1" || { echo "the read-only mount left $(uploads second) uploads"; exit 1; }
weir fs unmount /d || exit 2

interrupt third
touch deny; weir fs unmount --force /d || exit 2
within 30 grep -rq 'cannot abort unfinished multipart uploads' .weir/logs || exit 1
expect 1 "$(uploads foreign)"
