/** Tests decommissioning real workers, either by draining or by killing and forgetting them. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { weir, weirJson } from "../support/weir-command.ts";

interface Shown {
  readonly id: number;
  readonly state: string;
  readonly unpersisted?: { readonly blockFiles: number; readonly soleReplicas: number };
}

describe("a decommissioned worker", function () {
  this.timeout(300_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  const files = new Map<string, Buffer>();

  const ok = async (...args: string[]) => {
    const { status, stdout, stderr } = await weir(cluster.configPath, ...args);
    assert.equal(status, 0, stderr);
    return stdout;
  };
  const shown = async (id: number) =>
    (await weirJson<Shown[]>(cluster.configPath, "workers", "ls")).find((each) => each.id === id);
  const idOf = async (place: number) => {
    const { worker } = await cluster.workers[place]!.ready();
    return Number(worker);
  };

  /** Writes a file that is never persisted. */
  async function write(path: string, writeReplicas?: number): Promise<void> {
    const content = randomBytes(200_000);
    files.set(path, content);
    await client.writeFile(path, content, { writeType: "MUST_CACHE", writeReplicas });
  }

  async function areWhole(): Promise<void> {
    for (const [path, wanted] of files) {
      const parts: Uint8Array[] = [];
      for await (const part of client.readFile(path)) parts.push(part);
      assert.ok(wanted.equals(Buffer.concat(parts)), `${path} has another content`);
    }
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-drain-"));
    cluster = await LocalCluster.start({
      directory,
      workers: 3,
      startTimeoutMs: 60_000,
      overrides: { master: { workerTimeoutMs: 3000 }, worker: { heartbeatMs: 500 } },
    });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    for (let i = 0; i < 12; i++) await write(`/${String(i)}`, 1 + (i % 2));
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("A23: first hands off its dirty data, across leader changes, and receives no new data", async () => {
    const [leaving] = (await client.replicas.locations("/0")).segments[0]!.locations;
    const place = (await Promise.all([0, 1, 2].map(idOf))).indexOf(leaving!);
    await ok("workers", "drain", "--background", String(leaving));
    await ok("cluster", "transfer");
    await write("/new");
    assert.match(await ok("workers", "drain", String(leaving)), /holds no needed data/);
    assert.equal((await shown(leaving!))!.state, "draining");
    const { segments } = await client.replicas.locations("/new");
    assert.equal(segments[0]!.locations.includes(leaving!), false);
    await cluster.workers[place]!.kill();
    await areWhole();
    await eventually(
      "it to be lost",
      async () => (await shown(leaving!))?.state === "lost" || undefined,
    );
    await ok("workers", "forget", String(leaving));
    assert.equal(await shown(leaving!), undefined);
    await areWhole();
    cluster.workers[place]!.start();
    const again = await idOf(place);
    assert.notEqual(again, leaving);
    assert.equal((await shown(again))!.state, "live");
  });

  it("is forgotten with its sole replicas only if forced, and restores them if it returns", async () => {
    await write("/alone", 1);
    const [lost] = (await client.replicas.locations("/alone")).segments[0]!.locations;
    const place = (await Promise.all([0, 1, 2].map(idOf))).indexOf(lost!);
    const live = await weir(cluster.configPath, "workers", "forget", "--force", String(lost));
    assert.match(live.stderr, /it is live; run weir workers drain/);
    await cluster.workers[place]!.kill();
    await eventually(
      "it to be lost",
      async () => (await shown(lost!))?.state === "lost" || undefined,
    );
    const refused = await weir(cluster.configPath, "workers", "forget", String(lost));
    assert.match(refused.stderr, /unpersisted data (is|are) on no other live worker/);
    await ok("workers", "forget", "--force", String(lost));
    await assert.rejects(areWhole(), { code: "Lost" });
    const more = randomBytes(1000);
    const handle = await client.open("/alone", "a");
    await handle.write(0, more);
    await handle.close();
    await assert.rejects(areWhole(), { code: "Lost" });
    files.set("/alone", Buffer.concat([files.get("/alone")!, more]));
    cluster.workers[place]!.start();
    await idOf(place);
    await eventually("its copy to count again", () =>
      areWhole().then(
        () => true,
        () => undefined,
      ),
    );
  });
});
