/** Tests roles and the life of tokens in a real cluster. */
import assert from "node:assert/strict";
import { mkdtemp, rename, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { isDeepStrictEqual } from "node:util";
import { WeirClient } from "../../../src/client/client.ts";
import type { ClientOptions } from "../../../src/client/connection.ts";
import { connect } from "../../../src/client/sdk.ts";
import { viewOf } from "../../../src/fuse/mount-view.ts";
import type { Config } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { workerApi } from "../../../src/rpc/protocol/worker-api.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { ensureCredentials } from "../../../src/security/tls/authority.ts";
import { loadCredentials } from "../../../src/security/tls/credentials.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";
import { weir, weirIn, weirJson } from "../support/weir-command.ts";

const ann = { uid: 15_001, gid: 15_001, groups: [50] };
const root = { uid: 0, gid: 0, groups: [] };
const within = { deadlineMs: 20_000 };
const notPermitted = { code: "NotPermitted" };

describe("Roles and tokens", () => {
  let cluster: LocalCluster;
  let admin: WeirClient;
  const opened: { close(): unknown }[] = [];

  function configWith(security: Partial<Config["security"]>): Config {
    return { ...cluster.config, security: { ...cluster.config.security, ...security } };
  }

  async function clientOf(config: Config, options: Partial<ClientOptions> = {}) {
    const client = await WeirClient.connect({
      config,
      logger: silentLogger,
      name: "test",
      ...options,
    });
    opened.push(client);
    return client;
  }

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-tokens-"));
    cluster = await LocalCluster.start({ directory, workers: 1 });
    admin = await clientOf(cluster.config);
    await admin.mkdir("/home", { mode: 0o777 });
    await admin.users.add({ name: "ann", role: "user", ...ann });
  });

  afterEach(() => Promise.all(opened.splice(1).map((each) => each.close())));

  after(async () => {
    await admin.close();
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  it("accept a new token at once on every master", async () => {
    const { token } = await admin.users.createToken("ann");
    for (const master of (await clientOf(configWith({ token }))).masters.each) {
      assert.deepEqual((await master.call(masterApi.whoami, {}, within)).user, ann);
    }
  });

  it("make an SDK client the token's user and nobody else", async () => {
    const { token } = await admin.users.createToken("ann");
    const sdk = await connect({ configFile: cluster.configPath, token });
    opened.push(sdk);
    await sdk.writeFile("/home/sdk", "hers");
    assert.equal((await admin.stat("/home/sdk")).uid, ann.uid);
    assert.throws(() => sdk.as(root), /the token belongs to "ann"/);
  });

  it("make a mount the token's user, whoever calls", async () => {
    const config = configWith({ token: (await admin.users.createToken("ann")).token });
    const { inodes } = await clientOf(config, { role: "mount" });
    const byRoot = (await viewOf(inodes, config, root)).as(root);
    const { inode } = await admin.stat("/home");
    assert.equal((await byRoot.mkdir(inode, "fuse", { mode: 0o755, ...root })).uid, ann.uid);
    await assert.rejects(byRoot.setAttributes(inode, { mode: 0 }), notPermitted);
    const shared = { ...config, fuse: { ...config.fuse, allowOther: true } };
    await assert.rejects(viewOf(inodes, shared, root), /allow_other and a token/);
  });

  it("let a trusted mount act for anyone, but not administer", async () => {
    const mount = await clientOf(cluster.config, { role: "mount" });
    assert.equal((await mount.as(ann).mkdir("/home/mounted")).uid, ann.uid);
    await mount.as(root).setAttributes("/home/mounted", { uid: 7 });
    for (const client of [mount.as(root), mount.as("superuser"), admin.as(ann)]) {
      await assert.rejects(client.users.createToken("ann"), notPermitted);
      await assert.rejects(client.users.remove("ann"), notPermitted);
      await assert.rejects(client.mounts.add("/home/etc", "file:///etc"), notPermitted);
    }
  });

  it("let a read-only user read, but not write", async () => {
    await admin.writeFile("/home/open", Buffer.from("text"), { mode: 0o666 });
    const reader = await clientOf(await configOfUser(cluster, { uid: 15_002, role: "read-only" }));
    await assert.rejects(reader.writeFile("/home/open", Buffer.from("x")), notPermitted);
    await assert.rejects(reader.remove("/home/open"), notPermitted);
    assert.equal(await text(reader.readFile("/home/open")), "text");
  });

  for (const [index, [event, message]] of (
    [
      ["expiry", /expired/],
      ["revocation", /revoked/],
      ["removal of the user", /revoked/],
    ] as const
  ).entries()) {
    it(`end calls and streams on ${event}`, async () => {
      const name = `user-${index}`;
      await admin.users.add({ name, role: "user", ...ann });
      const ttlMs = event === "expiry" ? 2000 : undefined;
      const { id, token } = await admin.users.createToken(name, { ttlMs });
      const client = await clientOf(configWith({ token }));
      if (event !== "expiry") await client.mkdir(`/home/${name}`);
      const feed = client.masters.leader.stream(
        masterApi.subscribe,
        { id: 0 },
        new AbortController(),
      );
      const ended = assert.rejects(async () => {
        while ((await feed.next()).done !== true);
      });
      if (event === "revocation") await admin.users.revokeToken(id);
      if (event === "removal of the user") await admin.users.remove(name);
      await ended;
      await assert.rejects(client.mkdir("/late"), { code: "Unauthenticated", message });
    });
  }

  it("end a revoked token's connection to a worker", async () => {
    const { id, token } = await admin.users.createToken("ann");
    const [host, port] = (await admin.replicas.workers())[0]!.address.split(":");
    const credentials = loadCredentials(configWith({ token }), "admin");
    const worker = new RpcClient({
      host: host!,
      port: Number(port),
      credentials,
      serverRole: "worker",
      logger: silentLogger,
    });
    opened.push(worker);
    await worker.call(workerApi.tiers, {}, within);
    await admin.users.revokeToken(id);
    await eventually("a disconnect", async () => worker.link === undefined);
    await assert.rejects(worker.call(workerApi.tiers, {}, within), { code: "Unauthenticated" });
  });

  for (const isAbrupt of [false, true]) {
    it(`keep an open file through ${isAbrupt ? "an abrupt" : "a timely"} renewal`, async () => {
      const tokenFile = join(cluster.directory, "token");
      const renew = async () => {
        const { id, token } = await admin.users.createToken("ann");
        await writeFile(`${tokenFile}.new`, token);
        await rename(`${tokenFile}.new`, tokenFile);
        return id;
      };
      const first = await renew();
      let sessions = 0;
      const client = await clientOf(configWith({ tokenFile }), { onSession: () => sessions++ });
      await client.writeFile("/home/renewed", []);
      const file = await client.open("/home/renewed", "r+");
      await file.write(0, Buffer.from("before "));
      const second = await renew();
      if (!isAbrupt) {
        await eventually(
          "the new token",
          async () => (await client.users.whoami()).tokenId === second,
        );
      }
      await admin.users.revokeToken(first);
      await file.write(7, Buffer.from("after"));
      await file.close();
      assert.equal(await text(admin.readFile("/home/renewed")), "before after");
      assert.equal(sessions, 1);
    });
  }

  for (const change of ["loses a group", "is replaced by another user"]) {
    it(`end cached rights when the user of a token file ${change}`, async () => {
      const name = change.replaceAll(" ", "-");
      const tokenFile = join(cluster.directory, name);
      const signIn = async (name: string, ids: typeof ann) => {
        await admin.users.add({ name, role: "user", ...ids });
        await writeFile(`${tokenFile}.new`, (await admin.users.createToken(name)).token);
        await rename(`${tokenFile}.new`, tokenFile);
      };
      await signIn(name, ann);
      const client = await clientOf(configWith({ tokenFile }), { role: "mount", leases: true });
      const { inodes } = client;
      // Only an ancestor keeps other users out, so checking the file and its directory is not enough.
      await admin.mkdir(`/${name}`, { mode: 0o750 });
      await admin.setAttributes(`/${name}`, { gid: 50 });
      const { inode: directory } = await admin.mkdir(`/${name}/open`);
      const { inode } = await admin.writeFile(`/${name}/open/f`, Buffer.from("secret"));
      const open = async () => (await inodes.open(inode, { read: true, write: false })).close();
      await eventually("a lease", () => inodes.leases!.acquire(directory, "shared"));
      await open();
      const [token] = (await inodes.layouts.fetch(inode, 0)).tokens!;

      const uid = change === "loses a group" ? ann.uid : 15_004;
      if (uid === ann.uid) await admin.users.remove(name);
      const ids = { uid, gid: uid, groups: [] };
      await signIn(uid === ann.uid ? name : `${name}-2`, ids);
      await eventually("the new identity", async () => isDeepStrictEqual(inodes.identity, ids));
      assert.equal(inodes.leases!.table.size, 0);
      await eventually("the leader to see the new user", async () =>
        isDeepStrictEqual((await client.users.whoami()).user, ids),
      );
      await assert.rejects(open(), { code: "PermissionDenied" });
      await assert.rejects(inodes.lookup(directory, "f"), { code: "PermissionDenied" });
      await assert.rejects(
        client.masters.call(
          masterApi.renewBlockToken,
          { token: token! },
          { ...within, idempotent: true },
        ),
        {
          message: /not issued to this client/,
        },
      );
    });
  }

  it("are managed by the CLI, which tells bad credentials from an outage", async () => {
    const { configPath, directory } = cluster;
    await weirJson(configPath, "user", "add", "bob", "--ids", "15003:7,8");
    assert.match((await weir(configPath, "user", "ls")).stdout, /bob +user +15003:7,8 +0/);
    const environment = { WEIR_TOKEN: (await weir(configPath, "token", "create", "bob")).stdout };
    const asBob = (command: string) => weirIn({ environment }, [command, "-c", configPath]);
    assert.match((await asBob("whoami")).stdout, /^bob: role user, ids 15003:7,8, token valid/);
    assert.match((await asBob("status")).stdout, /leader/);
    const [id] = /bob-\w+/.exec((await weir(configPath, "token", "ls")).stdout)!;
    await weirJson(configPath, "token", "revoke", id);
    assert.match((await asBob("status")).stderr, /revoked.*weir token create/);
    await weirJson(configPath, "user", "rm", "bob");

    const foreign = { WEIR_SECURITY_CERTS_DIR: join(directory, "foreign") };
    await ensureCredentials(foreign.WEIR_SECURITY_CERTS_DIR, "weir");
    const { stderr } = await weirIn({ environment: foreign }, ["status", "-c", configPath]);
    assert.match(stderr, /certificate.*Hint/);
  });
});
