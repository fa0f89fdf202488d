# Sourced after lib.sh: one master and one worker as separate processes, with a configuration file.
read -r rpc raft < <(node -e '
const servers = [0, 1].map(() => net.createServer().listen(0));
console.log(servers.map((server) => server.address().port).join(" "));
process.exit();')
mkdir root; export WEIR_CONFIG=$work/weir.yaml
cat >weir.yaml <<END
clusterName: prod
masters: [{ name: master-1, host: 127.0.0.1, rpcPort: $rpc, raftPort: $raft }]
master: { dataDir: $work/master, rootUri: "file://$work/root" }
worker: { dataDir: $work/worker, tiers: [{ medium: SSD, directories: [$work/tier], quotaBytes: 1GB }] }
metrics: { masterPort: 0, workerPort: 0 }
security: { certsDir: $work/certs }
END
weir cert init --dir ca >/dev/null || exit 2
for who in master:master-1 worker:worker-1 admin:alice; do
  weir cert issue "${who%:*}" --dir ca --name "${who#*:}" --out certs >/dev/null || exit 2
done
trap 'kill -9 $master $worker 2>/dev/null; wait 2>/dev/null; cd /; rm -rf --one-file-system "$work"' EXIT

ready() { within 90 grep -q ^READY "$1" || { cat "$1"; exit 2; }; } # LOG
start_master() { weir master --name master-1 >master.log 2>&1 & master=$!; ready master.log; }
start_empty_master() { start_master; weir cluster init >init.log 2>&1 || { cat init.log; exit 2; }; }
start_worker() { weir worker >worker.log 2>&1 & worker=$!; ready worker.log; }
lose_master() { kill -9 $master; wait $master 2>/dev/null; rm -rf master master.log; }
# Gives the worker time to meet a new cluster. One that refuses the cluster logs its id.
await_worker() { within 20 grep -qF "$(weir status --json | jq -r .clusterId)" worker.log; }
