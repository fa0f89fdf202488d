#!/usr/bin/env bash
# weir doctor and weir status name a store whose clock is ahead or behind, until it is set.
. "$(dirname "$0")/../lib.sh"
echo 120 >seconds
# This proxy shifts the store's dates. It ends with its input, when the script exits.
exec 3> >(exec node -e '
process.stdin.resume().on("end", () => process.exit());
const server = http.createServer((from, to) => {
  const { url, method, headers } = from;
  from.pipe(http.request(process.env.AWS_ENDPOINT_URL + url, { method, headers }, (answer) => {
    const date = new Date(Date.now() + 1000 * fs.readFileSync("seconds", "utf8")).toUTCString();
    answer.pipe(to.writeHead(answer.statusCode, { ...answer.headers, date }));
  }).on("error", () => to.destroy()));
}).listen(0, "127.0.0.1", () => fs.writeFileSync("port", String(server.address().port)));')
within 30 test -s port || exit 2
s3 PUT ""; start
AWS_ENDPOINT_URL=http://127.0.0.1:$(cat port) mount_bucket
offset() { grep -oP 'clock of the UFS of mount "/d" is \K.*(?= that of worker)'; }
diagnosis() { weir doctor --json | jq -r '.findings[] | select(.check == "clocks").message' | offset; }
expect "2 min ahead of" "$(diagnosis)" || exit 1
expect "2 min ahead of" "$(weir status 2>&1 | offset)" || exit 1
echo -180 >seconds; expect "3 min behind" "$(diagnosis)" || exit 1
echo 0 >seconds; expect "" "$(diagnosis)"
