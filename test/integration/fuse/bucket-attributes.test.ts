/** Mode, owner and mtime of a bucket's objects, through a whole cluster and its mount. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { chmod, mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { S3 } from "@aws-sdk/client-s3";
import { WeirClient } from "../../../src/client/client.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { rootMarkerKey } from "../../../src/lib/reserved-names.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { weir } from "../support/weir-command.ts";

describe("attributes of objects in a bucket [needs: fuse] [needs: s3] [needs: root]", function () {
  this.timeout(120_000);
  const Bucket = `weir-${crypto.randomUUID()}`;
  let directory: string;
  let cluster: LocalCluster;
  let fuse: ControlledProcess;
  let client: WeirClient;
  let tap: S3Tap;
  let s3: S3;
  let options: Record<string, string>;
  let mounts = 0;

  const sh = async (at: string, script: string, uid = 0) => {
    const args = ["-euc", `cd ${directory}/mnt${at}; ${script}`];
    return (await promisify(execFile)("sh", args, { uid, gid: uid, cwd: "/" })).stdout;
  };
  const cli = async (...args: string[]) => {
    const { status, stdout, stderr } = await weir(cluster.configPath, "fs", ...args);
    assert.equal(status, 0, stderr);
    return stdout;
  };
  const drain = async (at: string) => {
    await cli("persist", at);
    await eventually("write-back", async () => (await client.writeback.count()) === 0, 90_000);
  };
  const objectRequests = () =>
    tap.requests
      .splice(0)
      .map(({ path }) => path)
      .filter((path) => path !== `/${Bucket}/` && path !== `/${Bucket}/${rootMarkerKey}`);

  /** Mounts the bucket at a new path, so that no metadata is cached. */
  async function mount(more: Record<string, string> = {}): Promise<string> {
    const at = `/m${mounts++}`;
    await client.mounts.add(at, `s3://${Bucket}`, {
      options: { ...options, ...more },
      overlap: true,
    });
    tap.requests.length = 0;
    return at;
  }

  before(async function () {
    this.timeout(600_000);
    const server = await s3Server();
    s3 = new S3({
      endpoint: server.endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials: { accessKeyId: server.accessKey, secretAccessKey: server.secretKey },
      requestChecksumCalculation: "WHEN_REQUIRED",
    });
    await s3.createBucket({ Bucket });
    tap = await S3Tap.start(server.endpoint);
    options = { ...server, endpoint: tap.endpoint };
    directory = await mkdtemp(join(tmpdir(), "weir-attributes-"));
    await chmod(directory, 0o755);
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      overrides: { fuse: { allowOther: true } },
      workers: 1,
      startTimeoutMs: 60_000,
    });
    fuse = cluster.process("fuse", "fuse", []);
    fuse.start();
    await fuse.ready(60_000);
    client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
    const at = await mount();
    await sh(
      at,
      "umask 022; mkdir -m 777 d; : >empty; for f in open secret d/f; do echo x >$f; done",
    );
    await sh(at, "ln -s f d/link", 7);
    await drain(at);
    await sh(
      at,
      "chmod 600 secret d/f; chmod 700 d; chown 7:8 secret d d/f; touch -d @1700000000 secret d",
    );
    await drain(at);
  });

  after(async () => {
    await client?.close();
    await fuse?.stop();
    await cluster?.close();
    await tap?.close();
    s3?.destroy();
    await rm(directory, { recursive: true, force: true });
  });

  it("lists names without a request for any object, and fetches one at its first stat", async () => {
    const at = await mount();
    assert.equal(await sh(at, "ls"), "d\nempty\nopen\nsecret\n");
    assert.match(await cli("ls", at), /^-\?{9} .* secret$/m);
    assert.equal(await sh(at, "stat -c '%a %u:%g %Y' secret"), "600 7:8 1700000000\n");
    // Subdirectory listings are prefetched, which reads link targets.
    assert.deepEqual(
      objectRequests().filter((path) => !path.endsWith("link")),
      [`/${Bucket}/secret`],
    );
    assert.equal(
      await sh(at, "stat -c '%a %u:%g %Y' d; stat -c %u d/link"),
      "700 7:8 1700000000\n7\n",
    );
  });

  it("shows real attributes in long listings, also of a union", async () => {
    const real = /^drwx------ .*7.*^-rw-r--r-- .*^-rw------- .*7.* secret$/ms;
    assert.match(await sh(await mount(), "ls >/dev/null; ls -ln"), real);
    await mkdir(join(directory, "layer"));
    const layers = [
      { name: "a", uri: `file://${directory}/layer` },
      { name: "b", uri: `s3://${Bucket}`, options },
    ];
    await client.mounts.addUnion("/union", { layers, writeLayer: "a", overlap: true });
    assert.match(await cli("ls", "--long", "/union"), real);
  });

  it("checks permissions against real attributes from the first access", async () => {
    const script =
      "ls >/dev/null; for f in open secret d/f; do cat $f 2>/dev/null || echo no; done";
    assert.equal(await sh(await mount(), script, 9), "x\nno\nno\n");
    assert.equal(await sh(await mount(), script, 7), "x\nx\nx\n");
    const as = (uid: number) => client.as({ uid, gid: uid, groups: [] });
    await assert.rejects(as(9).open(`${await mount()}/secret`, "r"), { code: "PermissionDenied" });
    assert.equal((await as(7).stat(`${await mount()}/d/f`)).mode, 0o600);
  });

  it("makes no request for attributes with attributes=false", async () => {
    assert.equal(
      await sh(await mount({ attributes: "false" }), "stat -c %a secret d"),
      "644\n755\n",
    );
    assert.deepEqual(
      objectRequests().filter((path) => !path.endsWith("link")),
      [],
    );
  });

  it("finds attributes below a directory whose rename the bucket has not seen yet", async () => {
    const at = await mount();
    await cli("ls", `${at}/d`);
    let release = () => {};
    const released = new Promise<void>((resolve) => (release = resolve));
    tap.beforeCall = async ({ method }) => method !== "PUT" || released.then(() => true);
    assert.equal(await sh(at, "mv d e; stat -c '%a %u' e/f; mv e d").finally(release), "600 7\n");
    await drain(at);
  });

  for (const prefix of ["", "/prefix"]) {
    it(`keeps the rights of the root of s3://BUCKET${prefix}, and shows them to other mounts`, async () => {
      const own = `weir-${crypto.randomUUID()}`;
      await s3.createBucket({ Bucket: own });
      await s3.putObject({ Bucket: own, Key: `${prefix}/f`.slice(1), Body: "x\n" });
      const attach = async () => {
        const at = `/m${mounts++}`;
        await client.mounts.add(at, `s3://${own}${prefix}`, { options, overlap: true });
        return at;
      };
      const rightsAt = async (at: string) => {
        const { mode, uid, gid } = await client.stat(at);
        return [mode, uid, gid];
      };
      const [first, earlier] = [await attach(), await attach()];
      await sh(first, "chmod 700 .; chown 7:8 .");
      await drain(first);
      const later = await attach();
      assert.deepEqual(await rightsAt(later), [0o700, 7, 8]);
      assert.equal(await sh(later, "ls -A", 7), "f\n");
      await cli("sync", earlier);
      assert.deepEqual(await rightsAt(earlier), [0o700, 7, 8]);
      await sh(later, "chmod 750 .");
      await drain(later);
      assert.deepEqual(await rightsAt(await attach()), [0o750, 7, 8]);
    });
  }

  it("notices an outside chmod by the listing's time, and neither a rename nor an upload hides it", async () => {
    const at = await mount();
    await sh(at, "umask 022; mkdir t; for f in same synced moved replaced; do echo x >t/$f; done");
    await drain(at);
    // The store's times have whole seconds.
    await sleep(2000);
    const headOf = (name: string) => s3.headObject({ Bucket, Key: `t/${name}` });
    const chmodOutside = async (name: string) => {
      const Metadata = { ...(await headOf(name)).Metadata, "weir-mode": "600" };
      const [Key, CopySource] = [`t/${name}`, `${Bucket}/t/${name}`];
      await s3.copyObject({ Bucket, Key, CopySource, Metadata, MetadataDirective: "REPLACE" });
    };
    const filesReadBySync = async () => {
      objectRequests();
      await cli("sync", `${at}/t`);
      return objectRequests().filter((path) => /\/t\/./.test(path));
    };
    await filesReadBySync();
    await chmodOutside("synced");
    assert.deepEqual(await filesReadBySync(), [`/${Bucket}/t/synced`]);
    assert.deepEqual(await filesReadBySync(), []);
    for (const name of ["moved", "replaced"]) await chmodOutside(name);
    await sh(at, "mv t/moved t/arrived; echo y >t/replaced");
    await drain(at);
    await filesReadBySync();
    const modes = ["same", "synced", "arrived", "replaced"].map(
      async (name) => (await client.stat(`${at}/t/${name}`)).mode,
    );
    assert.deepEqual(await Promise.all(modes), [0o644, 0o600, 0o600, 0o600]);
    assert.equal((await headOf("replaced")).Metadata!["weir-mode"], "600");
    await sh(at, "rm -r t");
    await drain(at);
    assert.equal((await s3.listObjectsV2({ Bucket, Prefix: "t/" })).KeyCount, 0);
  });

  it("bases a recursive chmod on real modes", async () => {
    const at = await mount();
    await cli("chmod", "--recursive", "g+w", at);
    assert.equal(await sh(at, "stat -c %a open d/f"), "664\n620\n");
    await drain(at);
  });

  it("keeps headers and tags through append, overwrite and the saves of editors", async () => {
    const object = { Bucket, Key: "page" };
    await s3.putObject({ ...object, Body: "a\n", ContentType: "text/x-own", Tagging: "k=v" });
    const at = await mount();
    for (const script of [
      "echo b >>page",
      "echo c >page",
      "sed -i s/c/d/ page",
      // Vim, saving twice; Emacs with numbered backups.
      "for i in 1 2; do mv page page~; echo e >page; sync page; rm page~; done",
      "mv page page.~1~; echo f >page",
      "sed -i.bak s/f/g/ page",
      // As `rsync -b` does.
      "echo i >temporary; ln page page~; mv temporary page",
      // The same, and a backup by rename, when the temporary file already has an object.
      "rm page~; echo j >temporary; echo k >other",
      "ln page page~; mv temporary page",
      "mv page page.orig; mv other page",
    ]) {
      await sh(at, script);
      await drain(at);
      assert.equal((await s3.headObject(object)).ContentType, "text/x-own", script);
      assert.deepEqual(
        (await s3.getObjectTagging(object)).TagSet,
        [{ Key: "k", Value: "v" }],
        script,
      );
    }
    await sh(at, "mv page page.gz; echo h >page");
    await drain(at);
    assert.notEqual((await s3.headObject(object)).ContentType, "text/x-own");
  });

  it("keeps the headers of a union's lower layer through sed -i", async () => {
    for (const Key of ["lower/f", "lower/g"]) {
      await s3.putObject({ Bucket, Key, Body: "a\n", ContentType: "text/x-own" });
    }
    const layers = ["upper", "lower"].map((name) => ({
      name,
      uri: `s3://${Bucket}/${name}`,
      options,
    }));
    await client.mounts.addUnion("/buckets", { layers, writeLayer: "upper", overlap: true });
    // The second temporary file is persisted before its rename.
    for (const script of ["sed -i s/a/b/ f; echo b >temporary", "mv temporary g"]) {
      await sh("/buckets", script);
      await drain("/buckets");
    }
    for (const Key of ["upper/f", "upper/g"]) {
      assert.equal((await s3.headObject({ Bucket, Key })).ContentType, "text/x-own", Key);
    }
  });
});
