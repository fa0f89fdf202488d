/**
 * Tests FUSE passthrough, where the kernel reads a backing file directly. The mount tests keep the
 * backing files in a directory next to the mount.
 */
import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import type { LocalFile } from "../../src/client/file-system.ts";
import { generations, readNode, writeNode } from "../../src/fuse/kernel/nodes.ts";
import { Passthrough } from "../../src/fuse/kernel/passthrough.ts";
import { unmount } from "../../src/lib/os/unmount.ts";
import type { InodeId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { ManualClock } from "../support/manual-clock.ts";
import { statusOfFile } from "./status.ts";
import { hasPassthrough } from "../support/kernel-release.ts";

const inode = 5 as InodeId;
const first = { inode, generation: 0 };

describe("FUSE passthrough", () => {
  /** Backing ids registered with the kernel, and the number of local files held. */
  let given: number[];
  let held: number;
  let isWritten: boolean;
  let renewed: InodeId[];
  let passthrough: Passthrough;
  let clock: ManualClock;

  const local = (version: number): LocalFile => {
    held++;
    return { version, replica: "a", descriptor: 1, release: () => held-- };
  };
  const read = (handle: number, { version = 1, isCached = false, node = first } = {}) =>
    passthrough.enter(handle, { node, version, isReader: true, isCached, local: local(version) });
  const write = (handle: number, node = first) =>
    passthrough.enter(handle, {
      node,
      version: 1,
      isReader: false,
      isCached: false,
      local: undefined,
    });

  beforeEach(() => {
    [given, held, isWritten, renewed] = [[], 0, false, []];
    clock = new ManualClock();
    let next = 1;
    passthrough = new Passthrough({
      includesMutable: true,
      calls: {
        open: () => {
          given.push(next);
          return next++;
        },
        close: (_, id) => {
          given = given.filter((each) => each !== id);
        },
        mayBeWritten: () => isWritten,
      },
      device: 3,
      logger: silentLogger,
      onNewNode: (each) => renewed.push(each),
      clock,
      nameMs: 500,
    });
  });

  it("does not share a backing file that the new reader could not verify", () => {
    for (const [generation, other] of [undefined, { ...local(1), replica: "b" }].entries()) {
      const node = { inode, generation };
      assert.equal(typeof read(generation, { node }), "number");
      const open = { node, version: 1, isReader: true, isCached: false, local: other };
      assert.throws(() => passthrough.enter(9, open), { code: "Stale" });
    }
  });

  it("uses one mode for all handles of a node until the last one closes", () => {
    assert.equal(read(1), 1);
    assert.equal(read(2), 1);
    assert.deepEqual([given, held], [[1], 1]);
    passthrough.closed(1);
    assert.equal(passthrough.isOpen(inode), true);
    passthrough.closed(2);
    assert.deepEqual([given, held, passthrough.isOpen(inode)], [[], 0, false]);
  });

  it("is off if the backing file may change or is another version, or the node is open cached", () => {
    isWritten = true;
    assert.equal(read(1), "cached");
    isWritten = false;
    assert.equal(read(2, { isCached: true }), "cached");
    const other = { isReader: true, isCached: false, local: local(2) };
    assert.equal(passthrough.enter(3, { node: first, version: 1, ...other }), "cached");
    assert.deepEqual([given, held], [[], 0]);
  });

  it("uses a new node for a write, a rewrite or a later version", () => {
    const second = { inode, generation: 1 };
    read(1);
    assert.throws(() => write(2), { code: "Stale" });
    assert.equal(passthrough.generationOf(inode), 1);
    assert.equal(write(2, second), "cached");
    // A dentry that the kernel cached earlier still refers to the old node.
    assert.throws(() => write(3), { code: "Stale" });
    assert.throws(() => read(3), { code: "Stale" });
    assert.equal(passthrough.generationOf(inode), 1);
    assert.deepEqual(renewed, [inode]);
    assert.equal(read(4, { node: second, version: 2 }), 2);
    assert.throws(() => read(5, { node: second, version: 3 }), { code: "Stale" });
    passthrough.retireBackedNode(inode);
    assert.equal(passthrough.generationOf(inode), 2, "nobody reads that node");
    assert.deepEqual([given, held], [[1, 2], 2]);
  });

  it("keeps the old node for an unlinked file that is reopened through /proc", () => {
    const status = { ...statusOfFile(inode), size: 2 ** 20 };
    read(1);
    assert.throws(() => write(2), { code: "Stale" });
    assert.equal(passthrough.suits(status), false);
    clock.advance(1000);
    assert.equal(passthrough.suits(status), true);
    assert.equal(read(2, { version: 2 }), 1);
    assert.throws(() => write(3), { code: "Stale" });
    passthrough.closed(1);
    passthrough.closed(2);
    assert.equal(read(4), "direct");
    assert.deepEqual([given, held], [[], 0]);
  });

  it("refuses a lock on a stale handle, and is then disabled for that file", () => {
    const status = { ...statusOfFile(inode), size: 2 ** 20 };
    assert.equal(passthrough.suits(status), true);
    read(1);
    passthrough.onLocked(1, status);
    assert.throws(() => passthrough.onLocked(1, { ...status, version: 2 }), { code: "Stale" });
    assert.equal(passthrough.suits(status), false);
  });

  it("encodes a generation in the node id together with any inode number", () => {
    const bytes = Buffer.alloc(8);
    for (const each of [1, 2 ** 32 + 7, Number.MAX_SAFE_INTEGER] as InodeId[]) {
      for (const generation of [0, 1, generations - 1]) {
        writeNode(bytes, 0, { inode: each, generation });
        assert.deepEqual(readNode(bytes, 0), { inode: each, generation });
      }
    }
  });
});

describe("large, locally cached files on a mount [needs: fuse] [needs: root]", function () {
  this.timeout(60_000);
  let scratch: string;
  let server: ChildProcess;

  before(async () => {
    scratch = await mkdtemp(join(tmpdir(), "weir-pass-"));
    await mkdir(join(scratch, "files"));
    const program = join(import.meta.dirname, "../support/fakes/memory-mount.ts");
    const directories = [join(scratch, "mnt"), join(scratch, "files")];
    server = spawn(process.execPath, ["--import=tsx", program, ...directories], {
      stdio: ["ignore", "pipe", "inherit"],
      env: { ...process.env, WEIR_FUSE_TRANSPORT: "kernel", WEIR_FUSE_PASSTHROUGH: "always" },
    });
    await once(server.stdout!, "data");
  });
  after(async () => {
    server.kill("SIGKILL");
    await unmount(join(scratch, "mnt"), { lazy: true }).catch(() => undefined);
    await rm(scratch, { recursive: true, force: true });
  });

  it("can be reopened through /proc when they are not verified again", async () => {
    // A file that was locked is no longer offered for passthrough.
    const script = "head -c 300000 /dev/zero >held; exec <held; flock -s 0; cat /dev/stdin | wc -c";
    const options = { cwd: join(scratch, "mnt"), timeout: 30_000 };
    const { stdout, stderr } = await promisify(execFile)("sh", ["-euc", script], options);
    assert.equal(stdout.trim(), "300000", stderr);
  });

  it("are read by passthrough as of their open, despite concurrent changes", async () => {
    const script = `
    head -c 300000 /dev/zero | tr '\\0' a > big
    exec 3<big
    head -c 1 <&3; echo
    printf more >> big; tail -c 5 big; echo; head -c 1 big; echo
    exec 4<big; head -c 1 <&4; echo; wc -c < big
    cat <&3 | wc -c; cat <&4 | wc -c
    : > big; printf new > big; cat big; echo
    head -c 300000 /dev/zero > big; cp big copy; cmp -i 1 big copy; rm big; head -c 1 copy; echo`;
    const { stdout } = await promisify(execFile)("sh", ["-euc", script], {
      cwd: join(scratch, "mnt"),
      timeout: 30_000,
    });
    const first = hasPassthrough ? "L" : "a";
    const rest = hasPassthrough ? "299999" : "300003";
    assert.deepEqual(stdout.replaceAll("\0", "0").trim().split("\n"), [
      first,
      "amore",
      "a",
      "a",
      "300004",
      rest,
      "300003",
      "new",
      hasPassthrough ? "L" : "0",
    ]);
  });
});
