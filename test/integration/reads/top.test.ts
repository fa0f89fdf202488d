import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { promisify } from "node:util";
import type { Top, TopRow } from "../../../src/api/schemas/cache.ts";
import { WeirClient } from "../../../src/client/client.ts";
import type { Config } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { keyOf } from "../../support/servers/synthetic-bucket.ts";
import { configOfUser } from "../../support/users.ts";
import { weir, weirIn, weirJson } from "../support/weir-command.ts";
import { CountedCluster } from "./counted-cluster.ts";

describe("weir top [needs: fuse] [needs: root]", function () {
  this.timeout(180_000);
  const world = new CountedCluster({ latencyMs: 0 });
  const clients: WeirClient[] = [];
  let gateway: TestGateway;
  let admin: WeirClient;

  async function connect(config: Config, shortCircuit = true): Promise<WeirClient> {
    const own = { ...config, client: { ...config.client, shortCircuit } };
    clients.push(await WeirClient.connect({ config: own, logger: silentLogger, name: "test" }));
    return clients.at(-1)!;
  }
  const userOf = async (uid: number, shortCircuit?: boolean) =>
    connect(await configOfUser(world.cluster, { uid }), shortCircuit);
  const tokenOf = async (uid: number) =>
    (await configOfUser(world.cluster, { uid })).security.token;
  const top = (...args: string[]) =>
    weirJson<Top>(world.cluster.configPath, "top", "--window", "5min", ...args);
  const onMount = (uid: number, script: string) =>
    promisify(execFile)("sh", ["-c", `cd ${join(world.cluster.directory, "mnt")} && ${script}`], {
      uid,
      gid: uid,
    });

  /** Waits until each user has these figures below a path. */
  async function shows(path: string, expected: Record<number, Partial<TopRow>>): Promise<void> {
    const matches = async () => {
      const { users } = await top(path);
      for (const [uid, figures] of Object.entries(expected)) {
        const row = users.find((each) => each.uid === Number(uid));
        assert.deepEqual(row, { ...row, ...figures }, `${uid} in ${JSON.stringify(users)}`);
      }
      return true;
    };
    await eventually(`the users of ${path}`, matches, 30_000);
  }

  before(async () => {
    [gateway, admin] = await Promise.all([
      startGateway(world.cluster),
      connect(world.cluster.config),
    ]);
    await admin.mkdir("/home", { mode: 0o777 });
    await world.command("policy", "set", "/home", "--cache-max", "50MB");
  });
  after(() => Promise.all([gateway?.stop(), ...clients.map((each) => each.close())]));

  it("counts reads on every path for their user, and misses for the one who caused them", async () => {
    const set = { files: 4, perDirectory: 1, fileBytes: 20_000_000 };
    const name = await world.attach(set);
    const pathOf = (file: number) => `/${name}/${keyOf(set, file)}`;
    await buffer((await userOf(5001, true)).readFile(pathOf(0)));
    await buffer((await userOf(5002, false)).readFile(pathOf(1)));
    await onMount(5003, `cat .${pathOf(2)} >/dev/null`);
    const token = await tokenOf(5004);
    await (await gateway.fetch(`/api/v1/files/content?path=${pathOf(3)}`, { token })).arrayBuffer();
    const ranges = [0, 1].map((file) => ({ path: pathOf(file), start: 0, end: 500 }));
    await Array.fromAsync((await userOf(5005)).readFiles(ranges));
    const cold = { readBytes: set.fileBytes, missBytes: set.fileBytes };
    const warm = { readBytes: 1000, missBytes: 0, fetchRequests: 0 };
    await shows(`/${name}`, { 5001: cold, 5002: cold, 5003: cold, 5004: cold, 5005: warm });
    const { paths, total } = await top(`/${name}`, "--depth", "1", "--sort", "read", "-n", "2");
    assert.deepEqual(paths.map(({ path }) => path).sort(), [
      `/${name}/d0000000`,
      `/${name}/d0000001`,
    ]);
    assert.equal(total.fetchRequests, world.bucket.takeCounts().get);
  });

  it("counts the small files of a mount, of a data set too, and passthrough", async () => {
    const set = { files: 600, perDirectory: 600, fileBytes: 4096 };
    for (const flag of ["--read-only", "--immutable"]) {
      const name = await world.attach(set, flag);
      await world.command("fs", "update-mount", `/${name}`, "--shared");
      await onMount(5001, `cat ${name}/d0000000/f000000[0-2]* >/dev/null`);
      await onMount(5002, `cat ${name}/d0000000/f000000[3-5]* >/dev/null`);
      await shows(`/${name}`, { 5001: { readBytes: 300 * 4096 }, 5002: { readBytes: 300 * 4096 } });
      const { users } = await top(`/${name}`);
      const missed = users.filter(({ missBytes }) => missBytes > 0).map(({ uid }) => uid);
      assert.ok(
        missed.length > 0 && missed.every((uid) => uid === 5001 || uid === 5002),
        JSON.stringify(users),
      );
    }
    const large = { files: 1, perDirectory: 1, fileBytes: 4_000_000 };
    const name = await world.attach(large, "--immutable");
    await world.command("fs", "update-mount", `/${name}`, "--shared");
    await world.command("fs", "load", `/${name}`);
    await onMount(5003, `cat ${name}/*/* >/dev/null`);
    await shows(`/${name}`, { 5003: { readBytes: large.fileBytes, missBytes: 0 } });
    const isStored = async () => (await top(`/${name}`)).total.occupiedBytes >= large.fileBytes;
    await eventually("the occupied bytes", isStored, 30_000);
  });

  it("counts writes for their user, and stored bytes for the owner", async () => {
    await onMount(
      5001,
      "umask 077; mkdir -p home/a/secret; head -c 3000000 /dev/zero >home/a/secret/plan",
    );
    await onMount(5002, "mkdir home/b; echo hello >home/b/note");
    await shows("/home", { 5001: { writtenBytes: 3_000_000 }, 5002: { writtenBytes: 6 } });
    const owns = async () => {
      const [first] = (await top("/home", "--sort", "occupied")).users;
      return first?.uid === 5001 && first.occupiedBytes >= 3_000_000;
    };
    await eventually("the occupied bytes", owns, 30_000);
  });

  it("counts the requests of a pin for the owner, and refuses a long window in plain words", async () => {
    const name = await world.attach({ files: 2, perDirectory: 2, fileBytes: 1000 });
    await world.command("policy", "set", `/${name}`, "--pin");
    await shows(`/${name}`, { [(await admin.stat(`/${name}`)).uid]: { fetchRequests: 2 } });
    const { status, stderr } = await weir(world.cluster.configPath, "top", "--window", "1h");
    assert.deepEqual([status, /expected at most 5 min/.test(stderr)], [64, true]);
  });

  it("shows an ordinary user no private path and no other user", async () => {
    const get = async (uid: number, query: string) =>
      gateway.fetch(`/api/v1/top?windowMs=300000&depth=9&${query}`, { token: await tokenOf(uid) });
    const seenBy = async (uid: number) => (await (await get(uid, "path=/home")).json()) as Top;
    const [own, other] = [await seenBy(5001), await seenBy(5002)];
    assert.deepEqual(
      own.paths.map(({ path }) => path),
      ["/home/a/secret/plan", "/home/b/note"],
    );
    assert.deepEqual(
      other.paths.map(({ path }) => path),
      ["/home/a", "/home/b/note"],
    );
    assert.deepEqual(
      other.users.map(({ uid }) => uid),
      [undefined, 5002],
    );
    assert.doesNotMatch(await (await get(5002, "limit=1000")).text(), /secret|5001/);
    assert.equal((await get(5002, "path=/home/a/secret")).status, 403);
    const environment = { WEIR_TOKEN: await tokenOf(5002) };
    const command = ["top", "/home", "--window", "5min", "--config", world.cluster.configPath];
    assert.match((await weirIn({ environment }, command)).stdout, /\(others\)\n.* user-5002\n/);
  });

  it("prints once into a pipe, and redraws a terminal until it is interrupted", async () => {
    await admin.writeFile("/home/\x1b[31mred", Buffer.alloc(10));
    await shows("/home", { 0: { writtenBytes: 10 } });
    const { stdout } = await weir(world.cluster.configPath, "top", "/home");
    assert.match(stdout, /^Last 1 min: .*USER\n.*PATH\n.*3.00 MB .* \/home\/a\/secret\n/s);
    assert.ok(stdout.includes("red") && !stdout.includes("\x1b"));
    const [stop, frames] = [new AbortController(), [] as string[]];
    const write = (text: string | Uint8Array) => frames.push(String(text)) === 3 && stop.abort();
    const terminal = { stdout: { write, isTTY: true }, interruption: () => stop.signal };
    const { status } = await weirIn(terminal, ["top", "--config", world.cluster.configPath]);
    assert.deepEqual([status, frames.filter((each) => each.includes("OCCUPIED")).length], [0, 2]);
    assert.ok(frames.at(-1)!.endsWith("\x1b[?1049l"));
    assert.equal((await weir(world.cluster.configPath, "top", "--window", "1h")).status, 64);
  });

  it("has metrics by mount and share, without paths", async () => {
    const { id } = (await admin.mounts.all()).find(({ path }) => path === "/set-1")!;
    const text = await admin.processes.metrics(world.cluster.masters[0]!.name);
    const valueOf = (series: string) =>
      Number.parseFloat(text.split(`\nweir_cluster_${series} `)[1]!);
    assert.equal(valueOf(`mount_miss_bytes_total{mount_id="${id}"}`), 80_000_000);
    assert.equal(valueOf('mount_written_bytes_total{mount_id="1"}'), 3_000_016);
    assert.ok(valueOf(`mount_ufs_requests_total{mount_id="${id}",kind="get"}`) >= 4);
    const { inode } = await admin.stat("/home");
    assert.equal(valueOf(`share_written_bytes_total{share_id="${inode}"}`), 3_000_016);
    assert.ok(valueOf('share_miss_bytes_total{share_id="0"}') > 80_000_000);
    assert.doesNotMatch(text, /set-1|secret/);
  });

  it("counts the inputs and outputs of a job for its owner, in a data set too", async () => {
    const set = { files: 3, perDirectory: 3, fileBytes: 10_000 };
    await admin.mkdir("/results");
    for (const flag of ["--read-only", "--immutable"]) {
      const name = await world.attach(set, flag);
      const [input, output] = [`/${name}`, `/results/${name}`];
      const files = ["--in", input, "--out", output, "--stdout"];
      await world.command("run", ...files, "--shell", "cat {in}/*/* | tail -c 25000");
      await shows(input, { 0: { readBytes: 30_000 } });
      await shows(output, { 0: { writtenBytes: 25_000 } });
    }
  });
});
