/** Tests that every writable remote UFS must pass when a real cluster mounts it. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { openUfs } from "../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../src/ufs/types.ts";
import { eventually } from "../support/eventually.ts";
import { LocalCluster } from "../support/local-cluster.ts";
import { put, readWhole } from "./ufs.ts";

interface Target {
  readonly uri: string;
  readonly options: Record<string, string>;
}

/** Runs `use` with the client of a new cluster, and with direct access to the UFS. */
export async function withCluster(
  target: Target,
  use: (client: WeirClient, ufs: UnderFileSystem) => Promise<void>,
): Promise<void> {
  const directory = await mkdtemp(join(tmpdir(), "weir-mount-"));
  const ufs = await openUfs({ ...target, readOnly: false });
  const cluster = await LocalCluster.start({
    directory,
    masters: 1,
    workers: 1,
    startTimeoutMs: 60_000,
  });
  try {
    const { config } = cluster;
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    await use(client, ufs).finally(() => client.close());
  } finally {
    await Promise.all([ufs.close(), cluster.close()]);
    await rm(directory, { recursive: true, force: true });
  }
}

/** `target` returns the address and the options of an empty UFS. */
export function describeMountContract(target: () => Target): void {
  it("is read and written by a cluster, which sees no conflict in its own renames", () => {
    const { uri, options } = target();
    return withCluster({ uri, options }, async (client, ufs) => {
      const writtenBack = () =>
        eventually("write-back to finish", async () =>
          (await client.mounts.all()).every(({ pendingOps }) => pendingOps === 0),
        );
      await put(ufs, "in/old", "from outside");
      await client.mounts.add("/m", uri, { options });
      await client.writeFile("/m/new", Buffer.from("first"), { writeType: "CACHE_THROUGH" });
      assert.equal(String(await readWhole(ufs, "new")), "first");
      await client.mkdir("/m/d");
      await client.rename("/m/new", "/m/d/moved");
      await client.rename("/m/in/old", "/m/d/old");
      await client.rename("/m/d", "/m/e");
      await writtenBack();
      assert.equal(await text(client.readFile("/m/e/old")), "from outside");
      await client.writeFile("/m/e/moved", Buffer.from("second"), { writeType: "CACHE_THROUGH" });
      await client.rename("/m/e/moved", "/m/e/old");
      await writtenBack();
      assert.equal(String(await readWhole(ufs, "e/old")), "second");
      assert.equal((await ufs.list("e", { limit: 9 })).entries.length, 1);
      assert.deepEqual(await client.writeback.conflicts(), []);
    });
  });

  it("becomes a data set, which changes only with a sync", () => {
    const { uri, options } = target();
    return withCluster({ uri, options }, async (client, ufs) => {
      // As a key, "a.b" comes before the files of "a". As a name in a listing, it comes after "a".
      const files = ["a.b", "a/b/\xc3\xa9 f", "a/c", "a0"];
      for (const file of files) await put(ufs, `set/${file}`, file);
      await client.mounts.add("/set", `${uri}/set`, { options, immutable: true });
      await client.dataSets.wait("/set");
      await put(ufs, "set/a/c", "replaced");
      await put(ufs, "set/new", "new");
      const read = (file: string) => text(client.readFile(`/set/${file}`));
      for (const file of files) if (file !== "a/c") assert.equal(await read(file), file);
      await assert.rejects(read("a/c"), /sync/);
      await assert.rejects(read("new"), { code: "NotFound" });
      await client.sync("/set");
      assert.deepEqual([await read("a/c"), await read("new")], ["replaced", "new"]);
    });
  });
}

/** For a UFS that keeps rights in the metadata of objects. */
export function describeSharedDataSet(target: () => Target): void {
  it("is shared as a data set, with its links and without its private files", () => {
    const { uri, options } = target();
    return withCluster({ uri, options }, async (client, ufs) => {
      const write = (path: string, mode: number) =>
        ufs.write(`shared/${path}`, Readable.from([Buffer.from(path)]), {
          size: path.length,
          attributes: { mode, uid: 2001, gid: 2001 },
        });
      await ufs.mkdir("shared/closed", { mode: 0o700, uid: 2001, gid: 2001 });
      await Promise.all([write("closed/f", 0o644), write("open", 0o644), write("secret", 0o600)]);
      await ufs.symlink("shared/link", "open");
      await client.mounts.add("/set", `${uri}/shared`, { options, immutable: true, shared: true });
      const read = (uid: number, file: string) =>
        text(client.as({ uid, gid: uid, groups: [] }).readFile(`/set/${file}`));
      assert.deepEqual([await read(2002, "link"), await read(2001, "secret")], ["open", "secret"]);
      await assert.rejects(read(2002, "secret"), { code: "PermissionDenied" });
      await assert.rejects(read(2002, "closed/f"), { code: "NotFound" });
    });
  });
}
