/** A local UFS, or a union of local layers, with the real queue, workers and syncs. */
import assert from "node:assert/strict";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { seededRandom } from "../../../src/lib/clock.ts";
import { decode } from "../../../src/lib/codec/schema.ts";
import { conflict } from "../../../src/master/state/core/records/writeback.ts";
import { UfsObserver } from "../../../src/master/ufs-sync/observer.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import { ownChanges } from "../../../src/ufs/local/own-changes.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { nextCtime } from "../../support/ctime.ts";
import { checkInvariants } from "../state/invariants.ts";
import { syncDefaults } from "./sync-options.ts";
import { layerNames, World } from "./writeback-world.ts";

export const [old, theirs] = ["o".repeat(24), "t".repeat(24)];
export const lostResult = (times: number) => (times > 1 ? " whose first result is lost" : "");

/** The state of the running test. */
interface Current {
  ufs: UnderFileSystem;
  world: World;
  /** How often each task runs. All results but the last are lost. */
  runs: number;
  /** A lost result also takes the worker's memory with it. */
  crashes: boolean;
  /** Called between the two runs of a task. */
  beforeRetry: (() => Promise<void>) | undefined;
  /** Called when an upload has read its last byte. */
  onUploaded: (() => Promise<void>) | undefined;
}

/** Gives a task what the leader would add to its retry. */
function noteAttempts(task: Extract<Task, { kind: "writebackOp" }>): void {
  for (const { op, action } of [task, ...(task.others ?? [])])
    if (action.kind === "setAttributes" && action.base)
      Object.assign(action.base, { updateOp: op });
}

/** Call in a `describe`. Each test starts with the loaded file `a`, whose content is `old`. */
export function useLocalFiles(isUnion: boolean) {
  let directory: string;
  let observer: UfsObserver;
  let nowMs = 0;
  const t = {} as Current;

  async function openLayer(name: string) {
    await fs.mkdir(join(directory, name));
    const layer = await openUfs({
      uri: `file://${directory}/${name}`,
      readOnly: false,
      options: {},
    });
    const write = layer.write.bind(layer);
    layer.write = (path, source, options) => {
      async function* bytes() {
        yield* source;
        await t.onUploaded?.();
        t.onUploaded = undefined;
      }
      return write(path, bytes(), options);
    };
    return { name, ufs: layer };
  }

  /** Replaces the observer, as an election does. */
  function forgetHints() {
    const { machine, leader, clock } = t.world;
    observer = new UfsObserver({
      ...syncDefaults,
      reader: machine.state,
      clock,
      leaderTerm: { signal: AbortSignal.any([]) },
      dispatcher: leader.dispatcher,
      appliedIndex: () => machine.index,
      clusterTimeMs: () => nowMs,
      moveOf: () => undefined,
      propose: (commands) => t.world.propose(leader, commands),
    });
  }

  beforeEach(async () => {
    directory = await fs.mkdtemp(join(tmpdir(), "weir-local-files-"));
    const layers = await Promise.all(layerNames.map(openLayer));
    t.ufs = isUnion
      ? new UnionFileSystem({ uri: "union", layers, writeLayer: layerNames[0] })
      : layers[0]!.ufs;
    t.world = new World(seededRandom(1), { real: t.ufs, isUnion });
    [t.runs, t.crashes, t.onUploaded, t.beforeRetry] = [1, false, undefined, undefined];
    t.world.execute = (task, run) => {
      const again = async () => {
        if (task.kind === "writebackOp") await t.beforeRetry?.();
        if (t.crashes) ownChanges.clear();
        if (task.kind === "writebackOp") noteAttempts(task);
        return run();
      };
      const result = t.runs === 1 ? run() : run().then(again);
      t.world.realWork = Promise.all([t.world.realWork, result]);
      return result;
    };
    forgetHints();
    await fill("a", old);
    await sync();
  });
  afterEach(async () => {
    t.world.end();
    await t.world.realWork;
    await t.ufs.close();
    await fs.rm(directory, { recursive: true, force: true });
  });

  const host = (name: string) => join(directory, layerNames[0], name);
  const inode = (name: string) => t.world.machine.child(t.world.top, name)!;
  const versionOf = (name: string) => t.world.machine.inode(inode(name)).version;
  const at = (name: string) => ({ parent: t.world.top, name });

  /** Writes a file in place as `cp -p` does, always with the same mtime. */
  async function fill(name: string, content: string) {
    await nextCtime();
    await fs.writeFile(host(name), content);
    await fs.utimes(host(name), 1000, 1000);
  }
  /** Gives a file other bytes, and keeps the size and mtime that it has. */
  async function rewrite(name: string) {
    const { atimeMs, mtimeMs } = await fs.stat(host(name));
    await nextCtime();
    await fs.writeFile(host(name), theirs);
    await fs.utimes(host(name), atimeMs / 1000, mtimeMs / 1000);
  }
  async function sync(name?: string, parent = t.world.top) {
    nowMs++;
    const signal = AbortSignal.any([]);
    const work =
      name === undefined
        ? observer.syncDirectory(parent, signal)
        : observer.syncName(parent, name, signal);
    let isOver = false;
    await Promise.all([work.finally(() => (isOver = true)), t.world.runUntil(() => isOver)]);
  }
  function write(name: string) {
    t.world.machine.wallSeconds++;
    t.world.write(t.world.top, name);
    return t.world.contentOf(inode(name));
  }
  const unlink = (name: string) =>
    t.world.machine.done({ kind: "unlink", ...at(name), held: false });
  const link = (from: string, to: string) =>
    t.world.machine.done({ kind: "link", inode: inode(from), ...at(to) });
  const rename = (sourceName: string, targetName: string) =>
    t.world.machine.done({
      kind: "rename",
      sourceParent: t.world.top,
      sourceName,
      targetParent: t.world.top,
      targetName,
      noReplace: false,
    });
  const chmod = (name: string, mode = 0o600, mtime?: { sec: number; nsec: number }) =>
    t.world.machine.done({
      kind: "setAttributes",
      inode: inode(name),
      ...{ mode, mtime, uid: undefined, gid: undefined, atime: undefined },
    });

  /** Compares all files of the UFS, with `NAME~` for a copy of `NAME`, and the kinds reported. */
  async function expect(files: Record<string, string>, reported: string[] = []) {
    await t.world.settle();
    const found: Record<string, string> = {};
    for (const { name } of (await t.ufs.list("", { limit: 100 })).entries)
      found[name.replace(/^\.(.+)\.conflict-\d+$/, "$1~")] = await fs.readFile(host(name), "utf8");
    const rows = t.world.machine.state.entries("conflict/");
    const kinds = rows.map(([key, value]) => decode(conflict, value, key).kind);
    assert.deepEqual([found, kinds], [files, reported]);
    checkInvariants(t.world.machine.state);
  }

  return {
    t,
    host,
    inode,
    versionOf,
    at,
    fill,
    rewrite,
    sync,
    write,
    unlink,
    link,
    rename,
    chmod,
    expect,
    forgetHints,
  };
}
