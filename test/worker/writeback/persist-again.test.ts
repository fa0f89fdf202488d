import assert from "node:assert/strict";
import { mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { type InodeId, rootInodeId, type WritebackOpId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { LayoutBuilder } from "../../../src/master/reads/layouts.ts";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";
import type { FileLayout } from "../../../src/rpc/protocol/types/layouts.ts";
import type { UfsAction } from "../../../src/rpc/protocol/worker/ufs-actions.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { TaskExecutor } from "../../../src/worker/tasks/executor.ts";
import { LeaderFixture } from "../../master/support/leader-fixture.ts";
import { commitCommand, entryOf, extentsOver, pageOf } from "../../master/state/machine-fixture.ts";

const never = new AbortController().signal;

describe("a persist that completed but was never reported", () => {
  let directory: string;
  let ufs: UnderFileSystem;
  let fixture: LeaderFixture;

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-persist-"));
    ufs = await openUfs({ uri: pathToFileURL(directory).href, readOnly: false, options: {} });
    fixture = new LeaderFixture();
  });
  afterEach(async () => {
    fixture.end();
    await ufs.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("can be retried or followed by a later version that reads from the replaced object", async () => {
    const { machine, locations } = fixture;
    const worker = machine.worker("w");
    const session = machine.openSession();
    const mounted = machine.done({
      kind: "mount",
      parent: rootInodeId,
      name: "m",
      uri: ufs.uri,
      readOnly: false,
      options: {},
    });
    const mountId = mounted.mount!;
    await writeFile(join(directory, "f"), "a".repeat(250));
    const { fingerprint } = (await ufs.stat("f"))!;
    machine.done(pageOf(mounted.status!.inode, [entryOf("f", { size: 250, fingerprint })]));
    const { id: inode } = machine.at("/m/f");
    const layouts = new LayoutBuilder({
      reader: machine.state,
      locations,
      movesOf: () => new MoveIndex(),
      silentMs: () => 0,
    });
    const layoutOf = (inode: InodeId) => layouts.layoutOf(inode);
    const overwrite = (from: number, to: number) => {
      const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
      const extents = extentsOver(writeId, from, to);
      const { version: baseVersion } = machine.at("/m/f");
      const commit = { inode, writeId, baseVersion, size: 250, extents, holders: [worker] };
      machine.done(commitCommand({ ...commit, release: true }), session);
    };

    /** Yields the UFS object's data, with "b" in ranges where the worker has newer data. */
    async function* readFileOf(layout: FileLayout, signal: AbortSignal) {
      for (const { block, length, fileOffset } of layout.segments) {
        const source = layout.ufs;
        if (source === undefined || block?.writeId !== source.writeId)
          yield Buffer.alloc(length, "b");
        else {
          const range = { offset: fileOffset, length, fingerprint: source.fingerprint, signal };
          yield* ufs.read(source.path, range);
        }
      }
    }
    const executor = new TaskExecutor({
      mounts: {
        use: () => ufs,
        wrongClockOf: () => undefined,
        useOnce: () => assert.fail("it is mounted"),
      },
      readFile: readFileOf,
      holeBytesOf: async () => 0,
      jobs: false,
      jobSlots: 0,
      limitsJobs: false,
      logger: silentLogger,
    } as unknown as ConstructorParameters<typeof TaskExecutor>[0]);
    const execute = async (action: UfsAction) => {
      const mount = { id: mountId, uri: ufs.uri, readOnly: false, options: {} };
      const op = 1 as WritebackOpId;
      const result = await executor.execute(
        { kind: "writebackOp", taskId: 1, op, mount, action },
        { signal: never, permit: () => undefined, onStillRunning: () => undefined },
      );
      assert.equal(result.kind, "ufsDone", JSON.stringify(result));
    };
    const persist = async () => {
      const attributes = { rights: { mode: 0o644, uid: 0, gid: 0 }, mtime: { sec: 1, nsec: 0 } };
      await execute({ kind: "persist", path: "f", layout: await layoutOf(inode), ...attributes });
    };

    overwrite(0, 50);
    await persist();
    await persist();
    overwrite(100, 130);
    await persist();
    const content = await readFile(join(directory, "f"), "utf8");
    const [b, a] = [(n: number) => "b".repeat(n), (n: number) => "a".repeat(n)];
    assert.equal(content, b(50) + a(50) + b(30) + a(120));
    assert.equal((await readdir(directory)).length, 2, "what was replaced is kept once");
    await execute({ kind: "forgetReplaced", path: "f", fingerprint });
    assert.deepEqual(await readdir(directory), ["f"]);
  });
});
