/** Uses roles on Ceph's STS in a real cluster. The workers' identity has no rights in any bucket. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { Weir } from "../../../src/client/sdk.ts";
import { identityOf } from "../../../src/kubernetes/operator/dataset/identity.ts";
import { ensureMount } from "../../../src/kubernetes/operator/dataset/mount.ts";
import type { DatasetPass } from "../../../src/kubernetes/operator/dataset/resource.ts";
import { suspend } from "../../../src/kubernetes/operator/dataset/sweep.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { readWhole } from "../../contract/ufs.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import {
  guestKeys,
  hasExpired,
  newRole,
  recordSts,
  sessionOf,
} from "../../support/servers/ceph-roles.ts";
import { type S3Server, s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { instant, newBucket } from "../../versions/versioned-bucket.ts";
import { weir } from "../support/weir-command.ts";

describe("Mounts with IAM roles [needs: s3]", function () {
  this.timeout(180_000);
  let home: string;
  let server: S3Server;
  let tap: S3Tap;
  let calls: Record<string, string>[];
  let cluster: LocalCluster;
  let admin: WeirClient;
  let sdk: Weir;
  let root: Awaited<ReturnType<typeof newAccount>>;

  /** Returns a bucket with the object `a`, and the role that opens it. */
  async function newAccount() {
    const bucket = await newBucket(server);
    const role = await newRole(server, bucket.name);
    await bucket.put("a", bucket.name);
    const options = { endpoint: tap.endpoint, roleArn: role.roleArn, externalId: "team-7f3a" };
    const flags = (prefix = "") =>
      Object.entries(options).map(([key, value]) => `--option=${prefix}${key}=${value}`);
    // Ceph gives new objects to the user who assumed the role, so the bucket's owner cannot read them.
    const holds = async (key: string, content: Buffer) => {
      const own = { ...guestKeys, endpoint: server.endpoint, roleArn: role.roleArn };
      const ufs = await openUfs({ uri: bucket.uri, readOnly: true, options: own });
      const isStored = async () => content.equals(await readWhole(ufs, key));
      await eventually(`the write-back of ${key}`, isStored, 90_000).finally(() => ufs.close());
    };
    return { ...bucket, role, options, flags, holds };
  }

  async function command(...args: string[]): Promise<string> {
    const { status, stdout, stderr } = await weir(cluster.configPath, ...args);
    assert.equal(status, 0, stderr);
    return stdout;
  }
  const read = (path: string) => text(admin.readFile(path));
  const expiry = async (bucket: string) => {
    const last = tap.requests.findLast(
      (each) => each.method === "GET" && each.path.startsWith(`/${bucket}`) && sessionOf(each),
    )!;
    await eventually("the session to expire", () => hasExpired(server.endpoint, last), 60_000);
  };

  before(async function () {
    this.timeout(600_000);
    server = await s3Server();
    tap = await S3Tap.start(server.endpoint);
    calls = recordSts(tap);
    root = await newAccount();
    home = await mkdtemp(join(tmpdir(), "weir-roles-"));
    cluster = await LocalCluster.start({
      directory: home,
      masters: 1,
      workers: 1,
      overrides: { master: { rootUri: root.uri, rootOptions: root.options } },
      environmentOf: () => ({
        AWS_ACCESS_KEY_ID: guestKeys.accessKey,
        AWS_SECRET_ACCESS_KEY: guestKeys.secretKey,
      }),
    });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    sdk = new Weir(admin);
  });

  after(async () => {
    await admin.close();
    await cluster.close();
    await tap.close();
    await rm(home, { recursive: true, force: true });
  });

  it("gives the root, each layer and an as-of mount its own role, and hides the external id", async () => {
    const [one, two] = [await newAccount(), await newAccount()];
    await two.put("b", "old");
    const time = await instant();
    await two.put("b", "new");
    const layers = ["--layer", `one=${one.uri}`, "--layer", `two=${two.uri}`, "--write=one"];
    await command("fs", "mount", "/all", ...layers, ...one.flags("one."), ...two.flags("two."));
    await command("fs", "mount", "/past", two.uri, "--as-of", time.toISOString(), ...two.flags());
    calls.length = 0;
    const contents = await Promise.all(["/a", "/all/a", "/all/b", "/past/b"].map(read));
    assert.deepEqual(contents, [root.name, one.name, "new", "old"]);
    const content = Buffer.from("written");
    for (const path of ["/c", "/all/c"]) await sdk.writeFile(path, content);
    await Promise.all([root.holds("c", content), one.holds("c", content)]);
    assert.deepEqual(calls, []);
    const shown = await command("fs", "mounts", "--json");
    assert.ok(shown.includes(one.role.roleArn) && !shown.includes("team-7f3a"));
  });

  it("refuses to mount with a role that does not trust the workers, and names it", async () => {
    const { uri, role, flags } = await newAccount();
    await role.trust("nobody");
    const { stderr } = await weir(cluster.configPath, "fs", "mount", "/refused", uri, ...flags());
    assert.match(stderr, new RegExp(`refused the role "${role.roleArn}"[^]*trust policy`));
  });

  it("reads and writes back after an expiry, and keeps changes while the role is refused", async () => {
    const { uri, name, role, flags, holds, put } = await newAccount();
    await put("b", "cold");
    await command("fs", "mount", "/short", uri, ...flags(), "--option=roleDurationSeconds=4");
    assert.equal(await read("/short/a"), name);
    await expiry(name);
    assert.equal(await read("/short/b"), "cold");

    const content = randomBytes(20 * 1024 ** 2);
    const file = await sdk.open("/short/b", "r+");
    await role.trust("nobody");
    await expiry(name);
    await file.write(0, content);
    await file.close();
    await eventually(
      "the refusal to be reported",
      async () => (await command("writeback", "ls", "--json")).includes(role.roleArn),
      60_000,
    );
    await role.trust("guest");
    await holds("b", content);
  });

  it("names a Dataset's session after its team, and stops its queue while it is suspended", async () => {
    const { uri, name, options: given } = await newAccount();
    const options = { ...given, sqsQueueUrl: "http://127.0.0.1:1/1/queue" };
    const spec = { cluster: "weir", clusterNamespace: "weir", uri, readOnly: true, shared: false };
    const resource = { metadata: { namespace: "team", name: "partner", generation: 1 }, spec };
    const pass = { resource, status: {}, event: async () => undefined } as unknown as DatasetPass;
    const path = "/datasets/team/partner";
    const applied = async () => (await admin.mounts.get(path)).options;
    await ensureMount(pass, admin, { options, version: "" });
    assert.equal(await read(`${path}/a`), name);
    assert.equal(calls.at(-1)!["RoleSessionName"], "weir-team");
    await suspend(admin, identityOf(pass.resource));
    assert.equal((await applied())["sqsQueueUrl"], undefined);
    await ensureMount(pass, admin, { options, version: "" });
    assert.equal((await applied())["sqsQueueUrl"], options.sqsQueueUrl);
  });
});
