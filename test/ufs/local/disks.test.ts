import assert from "node:assert/strict";
import { mkdir, rename, rmdir } from "node:fs/promises";
import { isSameDisk } from "../../../src/ufs/local/disks.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { LocalDisk } from "../../../src/ufs/types.ts";
import { put, readWhole } from "../../contract/ufs.ts";
import { withTempDir } from "../../support/temp-dir.ts";

describe("The disk of a local UFS", () => {
  const id = (inode: string, birthNs?: string) => ({ inode, birthNs });
  const disk: LocalDisk = {
    uri: "file:///data",
    path: "",
    type: "ext4",
    mountPoint: "/data",
    directory: id("2", "5"),
    mounted: id("2", "5"),
  };

  it("is recognized from another host, and after FUSE has renumbered it", () => {
    assert(isSameDisk(disk, { ...disk, type: "nfs4", directory: id("2"), mounted: id("2") }));
    const fuse = { ...disk, type: "fuse.sshfs" };
    assert(isSameDisk(fuse, { ...fuse, directory: id("8"), mounted: id("8") }));
  });

  it("is told from the bare directory and from a new disk", () => {
    assert(!isSameDisk(disk, { ...disk, mountPoint: "/", directory: id("77"), mounted: id("2") }));
    assert(!isSameDisk(disk, { ...disk, directory: id("2", "6"), mounted: id("2", "6") }));
  });

  it("is unavailable while the root is missing, and usable once that is created again", () =>
    withTempDir(async (top) => {
      for (const name of ["a", "b"]) await mkdir(`${top}/${name}`);
      const target = { uri: `file://${top}/a`, readOnly: false, options: {} };
      const disks = await (await openUfs(target)).newDisks!();
      const ufs = await openUfs({ ...target, disks });
      await rmdir(`${top}/a`);
      const calls = [
        () => openUfs({ ...target, disks }),
        () => ufs.stat("f"),
        () => readWhole(ufs, "f"),
        () => put(ufs, "d/f", ""),
        () => ufs.delete("f", { of: "file" }),
        () => ufs.deleteFiles([{ path: "f" }], {}),
      ];
      for (const call of calls) await assert.rejects(call, { code: "Unavailable" });
      await rename(`${top}/b`, `${top}/a`);
      await put(ufs, "d/f", "x");
      assert.equal(String(await readWhole(ufs, "d/f")), "x");
    }));
});
