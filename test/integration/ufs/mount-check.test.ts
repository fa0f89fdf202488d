/** Tests mounting reachable and unreachable UFSs on real processes. */
import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { type ErrorCode, WeirError } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { freePorts } from "../../support/free-ports.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { serveDirectory } from "../../support/servers/static-server.ts";

describe("Mounting a UFS", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-mount-"));
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      startTimeoutMs: 60_000,
    });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("fails with the UFS's error if it is unreadable, and leaves nothing behind", async () => {
    const [port] = await freePorts(1);
    const keys = { accessKey: "a", secretKey: "b" };
    const refused = async (
      uri: string,
      code: ErrorCode,
      message: RegExp,
      options: Record<string, string> = {},
    ) =>
      assert.rejects(client.mounts.add("/m", uri, { options }), (thrown) => {
        assert(thrown instanceof WeirError);
        assert.equal(thrown.code, code, thrown.message);
        assert.match(thrown.message, message);
        return true;
      });
    await refused("ftp://x", "InvalidArgument", /^Cannot mount "ftp:.* expected file:/);
    await refused("file:///no/such", "NotFound", /there is nothing at "\/no\/such"/);
    await refused("s3://bucket/x", "Unavailable", /s3:\/\/bucket\/x.*ECONNREFUSED/, {
      endpoint: `http://127.0.0.1:${port}`,
      ...keys,
    });
    await refused("s3://bucket", "InvalidArgument", /"colour" is not an option/, { colour: "red" });
    await assert.rejects(client.stat("/m"), /no such|not/i);
    await mkdir(join(directory, "store"));
    await client.mounts.add("/m", `file://${join(directory, "store")}`);
    assert.equal((await client.stat("/m")).mountPoint, true);
  });

  it("works read-only for a web server", async () => {
    const pages = join(directory, "pages");
    await mkdir(pages);
    await writeFile(join(pages, "a b.txt"), "from the web");
    const server = await serveDirectory(pages);
    try {
      await assert.rejects(client.mounts.add("/web", server.url), /only be read.*--read-only/);
      await client.mounts.add("/web", server.url, { readOnly: true });
      const { uri } = (await client.mounts.all()).find(({ path }) => path === "/web")!;
      assert.equal(uri, server.url);
      await assert.rejects(client.mounts.update("/web", { readOnly: false }), /only be read/);
      assert.equal(await text(client.readFile("/web/a b.txt")), "from the web");
    } finally {
      await server.close();
    }
  });
});
