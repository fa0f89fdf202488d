/** Renames with archived objects, with the real queue and workers on a real bucket. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import { seededRandom } from "../../../src/lib/clock.ts";
import { movesBlockedDirectory } from "../../../src/master/handlers/rename-check.ts";
import { UfsLister } from "../../../src/master/ufs-sync/ufs-lister.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { put, readWhole } from "../../contract/ufs.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { checkInvariants } from "../state/invariants.ts";
import { createCommand } from "../state/machine-fixture.ts";
import { layerNames, World } from "../support/writeback-world.ts";
import { WaitPolicy } from "../../../src/master/ufs-sync/wait-policy.ts";
import { syncDefaults } from "../support/sync-options.ts";

for (const kind of ["a bucket", "a union's write layer", "a union's lower layer"] as const) {
  describe(`an archived object in ${kind} [needs: s3]`, function () {
    this.timeout(120_000);
    let directory: string;
    let tap: S3Tap;
    let ufs: UnderFileSystem;
    let world: World;

    beforeEach(async () => {
      const { endpoint, accessKey, secretKey } = await s3Server();
      const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
      const client = new S3Client({
        endpoint,
        region: "us-east-1",
        forcePathStyle: true,
        credentials,
      });
      const Bucket = `weir-denied-${randomUUID()}`;
      await client.send(new CreateBucketCommand({ Bucket }));
      client.destroy();
      tap = await S3Tap.start(endpoint);
      const options = { endpoint: tap.endpoint, accessKey, secretKey };
      ufs = await openUfs({ uri: `s3://${Bucket}`, readOnly: false, options });
      directory = await mkdtemp(join(tmpdir(), "weir-denied-"));
      if (kind !== "a bucket") {
        const local = await openUfs({ uri: `file://${directory}`, readOnly: false, options: {} });
        const stores = kind === "a union's write layer" ? [ufs, local] : [local, ufs];
        const layers = stores.map((each, i) => ({ name: layerNames[i]!, ufs: each }));
        ufs = new UnionFileSystem({ uri: "union", layers, writeLayer: layerNames[0] });
      }
      world = new World(seededRandom(1), { real: ufs, isUnion: kind !== "a bucket" });
      if (kind === "a bucket") world.mountAsBucket();
      // Every rename runs twice, as if its first result had been lost.
      world.execute = (task, run) => {
        const isRename = task.kind === "writebackOp" && task.action.kind === "rename";
        const work = isRename ? run().then(run) : run();
        world.realWork = Promise.all([world.realWork, work]);
        return work;
      };
    });
    afterEach(async () => {
      world.end();
      await world.realWork;
      await ufs.close();
      await tap.close();
      await rm(directory, { recursive: true });
    });

    const inodeAt = (names: string[]) =>
      names.reduce((at, name) => world.machine.child(at, name)!, world.top);
    const inode = (path: string) => inodeAt(path.split("/"));
    const link = (path: string) => ({
      parent: inodeAt(path.split("/").slice(0, -1)),
      name: path.split("/").at(-1)!,
    });
    const write = (path: string) => world.write(link(path).parent, link(path).name);
    const append = (path: string) =>
      world.writeEnd(inode(path), { from: 24, to: 30, release: true });
    const renameOf = (from: string, to: string) => {
      const { parent: sourceParent, name: sourceName } = link(from);
      const { parent: targetParent, name: targetName } = link(to);
      const names = { sourceParent, sourceName, targetParent, targetName };
      return { kind: "rename", ...names, noReplace: false } as const;
    };
    const mountId = () => world.machine.inode(world.top).mountId;
    const stuck = () => world.leader.queue.stuck(mountId());
    const expectStored = async (paths: string[]) => {
      for (const path of paths) {
        const content = world.contentOf(inode(path));
        assert.equal(String(await readWhole(ufs, path)), content, path);
        assert.equal(await world.read(inode(path)), content, path);
      }
    };
    const archive = (pattern: RegExp) => {
      tap.beforeCall = async ({ method, path, query, copiedFrom }) => {
        const read = method === "GET" && !/acl|tagging/.test(query) ? path : copiedFrom;
        return !pattern.test(read ?? "") || { status: 403, code: "InvalidObjectState" };
      };
    };
    const restore = () => {
      tap.beforeCall = async () => true;
      return world.settle();
    };

    /** Stores some files, of which d/private/frozen is archived, as is the marker of d/other. */
    async function prepare(): Promise<void> {
      for (const path of ["d", "d/private", "d/other"]) {
        const fields = { fileKind: "directory", mode: 0o700 } as const;
        world.machine.done(createCommand(link(path).parent, link(path).name, fields));
      }
      const files = ["d/a", "d/other/b", "d/private/frozen", "d/private/z"];
      for (const path of files) write(path);
      await world.settle();
      if (ufs instanceof UnionFileSystem && kind === "a union's lower layer") {
        const [from, to] = layerNames;
        for (const path of files) await ufs.relocate(path, { from, to });
      }
      archive(/frozen$|other\/$/);
    }

    async function namesIn(path: string): Promise<string[]> {
      const { machine, leader, clock, moves } = world;
      const lister = new UfsLister({
        clusterTimeMs: () => 0,
        waits: new WaitPolicy({ ...syncDefaults, clock }),
        reader: machine.state,
        clock,
        dispatcher: leader.dispatcher,
        appliedIndex: () => machine.index,
        moveOf: (mount, at) => moves.moveOf(mount, at),
        movesOf: (mount) => moves.of(mount),
        propose: (commands) => world.propose(leader, commands),
      });
      let isOver = false;
      const listing = lister.list(inode(path), {}, AbortSignal.any([]));
      await Promise.all([listing.finally(() => (isOver = true)), world.runUntil(() => isOver)]);
      return (await listing)!.entries.map(({ name }) => name).sort();
    }

    it("holds up only its own changes after its directory is renamed", async () => {
      await prepare();
      world.machine.done(renameOf("d", "e"));
      for (const path of ["e/private/frozen", "e/a"]) append(path);
      for (const path of ["e/later", "e/private/later"]) write(path);
      world.machine.done({ kind: "unlink", ...link("e/private/z"), held: false });
      const isIdle = () => world.machine.pending().length === 2 && stuck().count > 0;
      await world.runUntil(isIdle);
      world.newLeader();
      await world.runUntil(isIdle);

      const others = ["e/a", "e/later", "e/other/b", "e/private/later"];
      await expectStored(others);
      assert.match(stuck().examples[0]!.error, /"d\/private\/frozen"/);
      assert.deepEqual(await namesIn("e/private"), ["frozen", "later"]);
      for (const path of ["d", "d/private", "e", "e/private", "e/other"])
        assert.equal((await ufs.stat(path))?.mode, 0o700, path);
      const frozen = world.machine.inode(inode("e/private/frozen"));
      assert.equal(world.leader.layouts.objectOf(frozen)?.path, "d/private/frozen");

      await put(ufs, "d/a", "written by another program");
      await restore();
      await expectStored([...others, "e/private/frozen"]);
      const { entries } = await ufs.list("d", { limit: 9 });
      assert.deepEqual(
        entries.map(({ name }) => name),
        ["a"],
      );
      assert.equal(await ufs.stat("e/private/z"), undefined);
      assert.deepEqual(world.machine.state.entries("conflict/"), []);
      checkInvariants(world.machine.state);
    });

    if (kind !== "a bucket") return;

    it("holds up only its own rename, and keeps its directories from being renamed", async () => {
      await prepare();
      world.machine.done(renameOf("d/private/frozen", "d/private/g"));
      write("d/private/later");
      await world.runUntil(() => world.machine.pending().length === 1 && stuck().count > 0);
      await expectStored(["d/private/later"]);
      assert.match(stuck().examples[0]!.error, /"d\/private\/frozen"/);
      const isRefused = (path: string) =>
        movesBlockedDirectory(world.machine.state, world.leader.queue, renameOf(path, "e"));
      assert.deepEqual(["d", "d/private", "d/other"].map(isRefused), [true, true, false]);
      await restore();
      await expectStored(["d/private/g"]);
      assert.equal(isRefused("d"), false);
    });
  });
}
