import assert from "node:assert/strict";
import type { FileSystem } from "../../src/client/file-system.ts";
import { viewOf } from "../../src/fuse/mount-view.ts";
import { loadConfig } from "../../src/lib/config/config.ts";
import { rootInodeId } from "../../src/lib/ids.ts";
import type { Actor, Caller } from "../../src/rpc/protocol/namespace.ts";
import { MemoryFileSystem } from "../support/fakes/memory-file-system.ts";

/** A file system that records its callers. */
class AskedFileSystem extends MemoryFileSystem {
  readonly callers: (Actor | undefined)[] = [];

  override as(caller?: Actor): this {
    this.callers.push(caller);
    return this;
  }
}

const ann: Caller = { uid: 1000, gid: 1000, groups: [4] };
const root: Caller = { uid: 0, gid: 0, groups: [] };
const mine = { mode: 0o755, uid: 7, gid: 8 };

describe("a mount view", () => {
  let files: AskedFileSystem;
  let self: Caller;
  const show = (settings: object): Promise<FileSystem> =>
    viewOf(files, loadConfig({ flags: settings as Readonly<Record<string, unknown>> }), self);
  const namesIn = async (shown: FileSystem) => {
    const names = [];
    for await (const { name } of shown.list(rootInodeId)) names.push(name);
    return names;
  };

  beforeEach(async () => {
    self = root;
    files = new AskedFileSystem();
    const above = await files.mkdir(rootInodeId, "above", mine);
    const top = await files.mkdir(above.inode, "top", mine);
    await files.mkdir(top.inode, "below", mine);
    await files.create(rootInodeId, "file", { ...mine, exclusive: true });
  });

  it("is the unchanged file system by default", async () => {
    assert.equal(await show({}), files);
  });

  it("can be rooted at a subdirectory that cannot be escaped", async () => {
    const shown = await show({ "fuse.subdirectory": "/above/top/" });
    assert.deepEqual(await namesIn(shown), ["below"]);
    assert.equal((await shown.getStatus(rootInodeId)).inode, rootInodeId);
    assert.equal((await shown.walk(["below"])).kind, "directory");
    await assert.rejects(shown.walk(["above"]), { code: "NotFound" });
    await shown.mkdir(rootInodeId, "new", mine);
    await shown.rename(
      { parent: rootInodeId, name: "new" },
      { parent: (await shown.walk(["below"])).inode, name: "moved" },
    );
    assert.equal((await files.walk(["above", "top", "below", "moved"])).kind, "directory");
    await assert.rejects(show({ "fuse.subdirectory": "/none" }), /weir fs mkdir \/none/);
    await assert.rejects(show({ "fuse.subdirectory": "/file" }), /it is a file/);
  });

  it("takes no hints that would run with ids that the caller lacks", async () => {
    const announce = async (settings: object, caller: Caller) =>
      (await show(settings)).as(caller).announce(rootInodeId, ["file"]);
    for (const foreign of [{ "fuse.uid": 1234 }, { "fuse.gid": 55 }]) {
      await assert.rejects(announce(foreign, ann), { code: "NotSupported" });
      await announce(foreign, root);
    }
    await announce({ "fuse.uid": ann.uid, "fuse.gid": 4 }, ann);
    await announce({ "fuse.subdirectory": "/above" }, ann);
  });

  it("can map all owners and callers to one user", async () => {
    const shown = (await show({ "fuse.uid": 1234, "fuse.gid": 55 })).as(ann);
    assert.deepEqual(files.callers, [{ uid: 1234, gid: 55, groups: [] }]);
    const seen = await shown.walk(["above"]);
    assert.deepEqual([seen.uid, seen.gid], [1234, 55]);
    const file = await shown.create(rootInodeId, "made", { ...mine, exclusive: true });
    assert.deepEqual([file.status.uid, file.status.gid], [1234, 55]);
    assert.equal((await files.walk(["made"])).uid, 1234);
    // cp -a calls chown with the file's current owner.
    await shown.setAttributes(seen.inode, { uid: 1234, gid: 55 });
    assert.equal((await files.walk(["above"])).uid, 7);
  });

  it("applies the caller's own permissions for users other than root", async () => {
    self = ann;
    await show({ "fuse.subdirectory": "/above/top", "fuse.uid": 1000, "fuse.gid": 4 });
    assert.deepEqual(files.callers, [ann]);
    await assert.rejects(show({ "fuse.uid": 0 }), { code: "NotPermitted" });
    await assert.rejects(show({ "fuse.gid": 5 }), { code: "NotPermitted" });
  });

  it("maps root to the user nobody under root squash", async () => {
    const shown = await show({ "fuse.rootSquash": true });
    const byRoot = shown.as(root);
    shown.as(ann);
    assert.deepEqual(files.callers, [{ uid: 65_534, gid: 65_534, groups: [] }, ann]);
    assert.equal((await byRoot.mkdir(rootInodeId, "his", { ...mine, uid: 0 })).uid, 65_534);
    assert.equal((await byRoot.walk(["above"])).uid, 7);
    (await show({ "fuse.rootSquash": true, "fuse.gid": 100 })).as(root);
    assert.deepEqual(files.callers.at(-1), { uid: 65_534, gid: 100, groups: [] });
  });
});
