/**
 * Follows docs/operations/deployment.md on hosts in network namespaces. Each has its own /etc and
 * /var, and they share only the root directory.
 */
import assert from "node:assert/strict";
import { eventually } from "../../support/eventually.ts";
import { codeBlocks } from "../../support/page-commands.ts";
import { Hosts } from "../../support/servers/hosts.ts";

const page = "operations/deployment.md";
const masters = ["master-1", "master-2", "master-3"];
const workers = ["worker-1", "worker-2"];
const names = [...masters, ...workers, "gateway", "desktop"];

const ownDisks = `
  own=$PWD/$(hostname); mkdir -p shared $own/{lib,log,mnt} /run/etc/{upper,work}
  mount -t overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work none /etc
  mount --bind $own/lib /var/lib; mount --bind $own/log /var/log; mount --bind $own/mnt /mnt
  mount --bind shared /srv`;

describe("The deployment guide [needs: netns] [needs: fuse] [needs: programs]", function () {
  this.timeout(600_000);
  this.bail(true);
  let hosts: Hosts;
  let printed: string;

  const on = (name: string, script: string) => hosts.run(name, `cd /\n${script}`);
  /** Returns the only command of a section, with the values that a reader would fill in. */
  const commandOf = (heading: string) => {
    const [command, ...others] = codeBlocks(page, heading, "sh").join("").trim().split("\n");
    assert.deepEqual(others, []);
    const [master, worker] = printed?.match(/weir1\S+/g) ?? [];
    return command!
      .replace("10.0.0.1", hosts.addressOf("master-1"))
      .replace("MASTER_TOKEN", master!)
      .replace("WORKER_TOKEN", worker!);
  };
  const voters = async () =>
    (await on("master-2", "weir cluster members"))
      .match(/^master-\d(?= +\S+ +(leader|voter) +yes)/gm)
      ?.sort();

  before(async () => {
    hosts = new Hosts(names);
    await hosts.start();
    for (const name of names) await hosts.run(name, ownDisks);
  });

  after(() => hosts.close());

  it("builds three masters, two workers with mounts and a gateway, with one command each", async () => {
    printed = await on("master-1", commandOf("1. Create the cluster"));
    const shown = printed
      .replaceAll(hosts.addressOf("master-1"), "10.0.0.1")
      .replace(/weir1\S+/, "MASTER_TOKEN")
      .replace(/weir1\S+/, "WORKER_TOKEN");
    assert.ok(shown.endsWith(codeBlocks(page, "1. Create the cluster", "text")[0]!), shown);
    await Promise.all(masters.slice(1).map((name) => on(name, commandOf("2. Add the masters"))));
    await Promise.all(workers.map((name) => on(name, commandOf("3. Add the workers"))));
    await on("gateway", commandOf("4. Add a gateway"));
    assert.deepEqual(await voters(), masters);

    const [write, check] = codeBlocks(page, "5. Check", "sh");
    await on("worker-1", write!);
    assert.match(await on("master-3", check!), /^gateway .*^worker-2 .*\nhello\n$/ms);
    assert.equal(await on("worker-2", "cat /mnt/weir/hello.txt"), "hello\n");
    const token = await on(
      "master-2",
      "weir user add bob --ids 1001:1001 >&2; weir token create bob --json | jq -j .token",
    );
    const url = `https://${hosts.addressOf("gateway")}:19999/api/v1/files/content?path=/hello.txt`;
    const curl = `curl -sSf --cacert /etc/weir/certs/ca.crt -H 'Authorization: Bearer ${token}' '${url}'`;
    assert.equal(await on("worker-2", curl), "hello\n");
  });

  it("adds a host with only a mount, which any master can invite", async () => {
    await on("desktop", await on("master-3", commandOf("A host with only a mount")));
    assert.equal(await on("desktop", "cat /mnt/weir/hello.txt"), "hello\n");
  });

  it("leaves the signing key on the masters only, and the secret on masters and workers", async () => {
    const holders = async (text: string) => {
      const search = `grep -rlF -e '${text}' /etc/weir /var/lib /var/log /run/weir || true`;
      const found = await Promise.all(names.map((name) => on(name, search)));
      return names.filter((_, i) => found[i] !== "");
    };
    const keyLine = await on("master-1", "tail -n 3 /etc/weir/certs/ca.key | sed -n 1p");
    assert.deepEqual(await holders(keyLine.trim()), masters);
    const secret = await on("master-1", "cat /etc/weir/certs/secret");
    assert.deepEqual(await holders(secret.trim()), [...masters, ...workers]);
  });

  it("has commands for tokens and settings that work", async () => {
    for (const heading of ["Join tokens", "Settings"]) {
      await on("master-2", `cd\n${codeBlocks(page, heading, "sh").join("")}`);
    }
    await on(
      "master-2",
      `cd; weir cluster configure /dev/stdin <<END\n${codeBlocks(page, "Settings")[0]!}END`,
    );
    assert.match(await on("worker-1", "cat /etc/weir/weir.yaml"), /quotaBytes: 100GB/);
  });

  it("makes no second cluster when the first command is repeated on a wiped host", async () => {
    const create = commandOf("1. Create the cluster");
    assert.doesNotMatch(
      await on("master-1", `weir host stop; rm -r /var/lib/weir; ${create}`),
      /weir1/,
    );
    assert.deepEqual(await voters(), masters);

    const wipe = "weir host stop; rm -r /var/lib/weir /etc/weir";
    await assert.rejects(
      on("master-1", `${wipe}; ${create}`),
      /hosts of an existing one .* expect a master/,
    );
    await on("master-2", "weir host remove master-1");
    await on("master-1", await on("master-2", "weir join-token create --roles master"));
    await eventually("three voters", async () => (await voters())?.length === 3);
    assert.equal(await on("master-1", "weir fs cat /hello.txt"), "hello\n");
  });

  it("lets an ordinary user run a cluster beside it", async () => {
    const script = codeBlocks(page, "Without root", "sh")[0]!.replaceAll("/tmp/", "$TMPDIR/");
    const output = await hosts.run("worker-1", `cd\n${script}cat data/hello.txt`, { uid: 65_534 });
    assert.match(output, /\nhello\nStopped\nhello\n$/);
  });
});
