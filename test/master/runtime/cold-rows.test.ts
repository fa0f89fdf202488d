/**
 * Tests that bulk commands prefetch uncached rows instead of blocking the event loop on disk reads.
 */
import assert from "node:assert/strict";
import { systemClock } from "../../../src/lib/clock.ts";
import {
  type InodeId,
  rootInodeId,
  rootMountId,
  type SessionId,
  type WorkerId,
} from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { encode } from "../../../src/lib/codec/schema.ts";
import { MachineHost } from "../../../src/master/runtime/machine-host.ts";
import { clearStepLimit } from "../../../src/master/state/extents/extent-rows.ts";
import { clearingOfKey } from "../../../src/master/state/core/keys.ts";
import { openMetastore } from "../../../src/master/metastore/level-store.ts";
import type { Command } from "../../../src/rpc/protocol/commands.ts";
import { entryPayload } from "../../../src/rpc/protocol/commands.ts";
import { noPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import {
  commitCommand,
  entryOf as listed,
  leader,
  Machine,
  pageOf,
} from "../state/machine-fixture.ts";
import { Upload } from "../state/upload-fixture.ts";
import { entryOf } from "../support/log-entries.ts";

const count = 40;
/** Allowance for rows that every command reads: cluster, mount and ancestors. */
const few = 20;

/** A directory of written files. */
class Tree {
  readonly machine = Machine.make();
  readonly session: SessionId = this.machine.openSession();
  readonly worker: WorkerId = this.machine.worker("one");
  readonly directory: InodeId = this.machine.mkdir("/d", { writeType: "MUST_CACHE" }).inode;
  readonly names = Array.from({ length: count }, (_, i) => `f${String(i)}`);
  readonly files: readonly { readonly inode: InodeId; readonly writeId: number }[];
  /** The session that sends the commands under test. */
  sender = leader;

  constructor() {
    const { machine, session, worker } = this;
    machine.isChecked = false;
    const how = { holders: [worker], session, writeType: "MUST_CACHE" } as const;
    this.files = this.names.map((name) => machine.write(`/d/${name}`, 50, how));
  }

  keys(prefix: string): string[] {
    return this.machine.state.entries(prefix).map(([key]) => key);
  }

  /** Starts a multipart upload with `count` parts. */
  upload() {
    const { machine, session, worker, directory } = this;
    const upload = new Upload(machine, { session, holders: [worker], directory });
    return { upload, parts: this.names.map((_, i) => upload.put(i + 1, 50)) };
  }

  /** Builds one command per file. */
  each(command: (inode: InodeId, name: string) => Command): Command[] {
    return this.files.map(({ inode }, i) => command(inode, this.names[i]!));
  }
}

/** Each case prepares the state and returns the commands to run on a cold cache. */
const cases: Readonly<Record<string, (tree: Tree) => readonly Command[]>> = {
  "a removed directory is emptied": ({ machine, directory, names }) => {
    machine.done({ kind: "deleteTree", parent: rootInodeId, name: "d" });
    return [{ kind: "reapRemoved", directory, names }];
  },
  "garbage goes for good": (tree) => {
    const { machine, directory: parent } = tree;
    machine.allDone(tree.each((_, name) => ({ kind: "unlink", parent, name, held: false })));
    return [{ kind: "reapGarbage", keys: tree.keys("garbage/") }];
  },
  "files end by their time to live": ({ machine, directory, names }) => {
    const policy = { ...noPolicy, ttl: { seconds: 1, action: "delete" } } as const;
    machine.done({ kind: "setPathPolicy", inode: directory, policy });
    machine.done({ kind: "setTtlClock", accept: false });
    machine.wallSeconds += 10;
    machine.clusterTimeMs += 10_000;
    return [{ kind: "expire", directory, names }];
  },
  "a tree gets another owner": ({ machine, directory, names }) => {
    const change = { mode: undefined, uid: 7, gid: undefined };
    const { treeOp } = machine.done({ kind: "startTreeOp", inode: directory, change });
    const step = { after: undefined, upTo: names.at(-1), scanned: count, last: true };
    return [{ kind: "stepTreeOp", treeOp: treeOp!, directory, names, ...step, error: undefined }];
  },
  "names are removed one by one": (tree) =>
    tree.each((_, name) => ({ kind: "unlink", parent: tree.directory, name, held: false })),
  "files are moved": ({ directory, ...tree }) =>
    tree.names.map((name) => ({
      kind: "rename",
      sourceParent: directory,
      sourceName: name,
      targetParent: rootInodeId,
      targetName: name,
      noReplace: false,
    })),
  "files were read": ({ files }) => {
    const reads = files.map(({ inode }) => ({
      inode,
      at: { sec: 2 ** 40, nsec: 0 },
      previous: { sec: 0, nsec: 0 },
    }));
    return [{ kind: "touchAtimes", reads }];
  },
  "a worker has lost its copies": ({ files, worker }) => {
    return [{ kind: "holderGone", worker, blockFiles: files as never }];
  },
  "a writer of many files is gone": (tree) => {
    const { machine, session } = tree;
    machine.allDone(
      tree.each((inode) => ({ kind: "lease", inode })),
      session,
    );
    return [{ kind: "closeSession", session }];
  },
  "a mount becomes read-only while many files are written": (tree) => {
    const { machine, session } = tree;
    machine.allDone(
      tree.each((inode) => ({ kind: "lease", inode })),
      session,
    );
    machine.settle();
    const rest = { set: {}, unset: [], shared: undefined, overlap: undefined };
    return [{ kind: "updateMount", mount: rootMountId, readOnly: true, ...rest }];
  },
  "who has locked many files is gone": (tree) => {
    const { machine, session } = tree;
    const options = { family: "fcntl", owner: "p", from: 0, to: 1, isExclusive: true } as const;
    machine.allDone(
      tree.each((inode) => ({ kind: "lock", inode, ...options, process: 1, waits: false })),
      session,
    );
    return [{ kind: "closeSession", session }];
  },
  "a file of many writes is cut off": ({ machine, session, worker }) => {
    const { inode } = machine.create("/many", { writeType: "MUST_CACHE" });
    const each = Math.ceil((clearStepLimit + 1) / count);
    for (let i = 0; i < count; i++) {
      const { status, writeId } = machine.done({ kind: "lease", inode }, session);
      const extents = Array.from({ length: each }, (_, j) => {
        const fileOffset = 2 * (i * each + j);
        return { fileOffset, length: 1, writeId: writeId!, blockIndex: 0, offset: 2 * j };
      });
      const of = { inode, writeId: writeId!, baseVersion: status!.version, extents };
      const size = 2 * each * (i + 1);
      const commit = commitCommand({ ...of, size, holders: [worker], release: true });
      machine.done(commit, session);
    }
    machine.done({ kind: "truncate", inode, size: 0 }, session);
    return [{ kind: "clearExtents", ...clearingOfKey(machine.state.entries("clearing/")[0]![0]) }];
  },
  "the parts of an upload are joined": (tree) => {
    const { upload, parts } = tree.upload();
    upload.startJoin();
    tree.sender = tree.session;
    return [upload.joinStep(parts)];
  },
  "the parts of an upload are released": (tree) => {
    const { upload, parts } = tree.upload();
    tree.machine.done({ kind: "abortUpload", upload: upload.id });
    return [upload.reap(...parts.map(({ number }) => number))];
  },
  "the extents of released parts are deleted": (tree) => {
    const { upload, parts } = tree.upload();
    tree.machine.done({ kind: "abortUpload", upload: upload.id });
    tree.machine.done(upload.reap(...parts.map(({ number }) => number)));
    return tree.keys("clearing/").map((key) => ({ kind: "clearExtents", ...clearingOfKey(key) }));
  },
  "a store's directory is listed anew": ({ machine }) => {
    const entries = Array.from({ length: count }, (_, i) => listed(`s${String(i)}`));
    const { id } = machine.at("/d");
    machine.done(pageOf(id, entries));
    return [pageOf(id, entries)];
  },
};

describe("uncached rows", () => {
  for (const [name, prepare] of Object.entries(cases)) {
    it(`are read ahead when ${name} [slow]`, () =>
      withTempDir(async (directory) => {
        const tree = new Tree();
        const { machine } = tree;
        const commands = prepare(tree);
        const options = { directory, clock: systemClock, logger: silentLogger };
        const before = await openMetastore(options);
        const ignore = (): void => undefined;
        const entries = () =>
          machine.entries.map((each, i) => entryOf(i + 1, "command", encode(entryPayload, each)));
        const host = new MachineHost({ metastore: before, onApplied: ignore, onInstalled: ignore });
        await host.apply(entries());
        await before.close();

        machine.allDone(commands, tree.sender);
        const metastore = await openMetastore(options);
        const cold = new MachineHost({ metastore, onApplied: ignore, onInstalled: ignore });
        await cold.apply(entries().slice(-1));
        const waited = metastore.blockingReadCount;
        assert.equal(metastore.hash(), machine.state.hash());
        await metastore.close();
        assert.ok(waited <= few, `${String(waited)} rows were waited for`);
      }));
  }
});
