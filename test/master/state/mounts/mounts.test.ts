import assert from "node:assert/strict";
import * as fc from "fast-check";
import {
  type InodeId,
  type MountId,
  rootInodeId,
  rootMountId,
  type WritebackOpId,
} from "../../../../src/lib/ids.ts";
import { may, mountInfoOf, mountOf, mountsOf } from "../../../../src/master/state/core/queries.ts";
import { accessAclName, aclOfMode, encodeAcl } from "../../../../src/rpc/inode-rules/acl.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import type { MountLayer } from "../../../../src/rpc/protocol/types/mounts.ts";
import {
  commitCommand,
  entryOf,
  extentsOver,
  Machine,
  pageOf,
  requestOf,
} from "../machine-fixture.ts";
import { persistenceOf } from "../../../../src/master/state/core/file-states.ts";

type CommandOf<K extends Command["kind"]> = Extract<Command, { kind: K }>;

const user = { uid: 1000, gid: 1000, groups: [] };

function mountCommand(
  name: string,
  uri: string,
  overrides: Partial<CommandOf<"mount">> = {},
): CommandOf<"mount"> {
  return {
    kind: "mount",
    parent: rootInodeId,
    name,
    uri,
    readOnly: false,
    options: {},
    ...overrides,
  };
}

function update(
  mount: MountId,
  overrides: Partial<CommandOf<"updateMount">> = {},
): CommandOf<"updateMount"> {
  const nothing = { readOnly: undefined, shared: undefined, overlap: undefined };
  return { kind: "updateMount", mount, set: {}, unset: [], ...nothing, ...overrides };
}

describe("the mount table", () => {
  let machine: Machine;
  const mount = (name: string, uri: string, overrides: Partial<CommandOf<"mount">> = {}) =>
    machine.done(mountCommand(name, uri, overrides)).mount!;
  /** Queues a write-back operation by creating a directory in a mount. */
  const queueOne = (path: string) => {
    machine.done(pageOf(machine.at(path).id, []));
    machine.mkdir(`${path}/d`);
    machine.write(`${path}/d/f`, 5, {
      holders: [machine.worker("w")],
      session: machine.openSession(),
    });
  };

  beforeEach(() => {
    machine = Machine.make();
  });

  it("rejects invalid mounts with a hint", () => {
    machine.create("/file");
    machine.mkdir("/full");
    machine.mkdir("/full/below");
    const inside = machine.at("/file").id;
    const tried: [Parameters<Machine["refused"]>[0], CommandOf<"mount">, RegExp][] = [
      ["NotDirectory", mountCommand("file", "file:///a"), /"file" is a file/],
      ["NotEmpty", mountCommand("full", "file:///a"), /not empty/],
      ["NotDirectory", { ...mountCommand("m", "file:///a"), parent: inside }, /is a file/],
      ["NotFound", { ...mountCommand("m", "file:///a"), parent: 99 as InodeId }, /no inode 99/],
      ["InvalidArgument", mountCommand("a/b", "file:///a"), /is not a valid name/],
      ["InvalidArgument", mountCommand("m", "nonsense"), /not a UFS URI, expected file:/],
      ["InvalidArgument", mountCommand("m", "ftp://host/a"), /scheme "ftp" is not supported/],
      ["InvalidArgument", mountCommand("m", "file://host/a"), /relative or names the host "host"/],
      ["InvalidArgument", mountCommand("m", "s3://key:secret@b"), /contains credentials/],
    ];
    for (const [code, command, message] of tried) {
      assert.match(machine.refused(code, command), message);
    }
    mount("m", "file:///a");
    assert.match(machine.refused("Busy", mountCommand("m", "file:///b")), /a mount point already/);
  });

  it("hides and restores an empty directory, and nests mounts", () => {
    const empty = machine.mkdir("/empty");
    mount("empty", "file:///a");
    const outer = machine.at("/empty");
    machine.done(pageOf(outer.id, [entryOf("x")]));
    const inner = { ...mountCommand("in", "file:///b"), parent: outer.id };
    machine.done(inner);
    const unmountOuter = { kind: "unmount" as const, parent: rootInodeId, name: "empty" };
    assert.match(machine.refused("Busy", unmountOuter), /"file:\/\/\/b" is mounted below/);
    machine.done({ kind: "unmount", parent: outer.id, name: "in" });
    machine.done(unmountOuter);
    assert.equal(machine.at("/empty").id, empty.inode);
  });

  it("mounts only on existing directories under a read-only mount", () => {
    mount("ro", "file:///a", { readOnly: true });
    const parent = machine.at("/ro").id;
    machine.done(pageOf(parent, [entryOf("d", { kind: "directory" })]));
    const below = { ...mountCommand("new", "file:///b"), parent };
    assert.match(machine.refused("ReadOnly", below), /"file:\/\/\/a" is read-only/);
    machine.done(pageOf(machine.at("/ro/d").id, []));
    machine.done({ ...below, name: "d" });
    assert.equal(machine.at("/ro/d").mountPoint, true);
  });

  it("leaves mounting and changing of mounts to the superuser", () => {
    const id = mount("m", "file:///a");
    const command = update(id, { readOnly: true });
    const { results } = machine.apply(requestOf([command], { caller: user }));
    assert.equal((results[0]![0] as { code?: string }).code, "NotPermitted");
    assert.equal(mountOf(machine.state, id)!.readOnly, false);
  });

  describe("with overlapping UFS paths", () => {
    const pairs: [string, string, boolean][] = [
      ["file:///a", "file:///a", true],
      ["file:///a", "file:///a/", true],
      ["file:///a", "file:///a//b", true],
      ["file:///a/./b", "file:///a/x/../b/c", true],
      ["file:///a%62", "file:///ab", true],
      ["file:///a/b", "file:///a", true],
      ["file:///a", "file:///ab", false],
      ["s3://bucket", "s3://bucket/p", true],
      ["s3://bucket/p", "s3://bucket/p/q/", true],
      ["s3://bucket/p", "s3://bucket/pq", false],
      ["s3://bucket/p", "s3://other/p", false],
      ["s3://bucket", "file:///bucket", false],
    ];
    for (const [first, second, overlaps] of pairs) {
      it(`${overlaps ? "refuses" : "takes"} ${second} beside ${first}`, () => {
        mount("one", first);
        const other = mountCommand("two", second);
        if (overlaps)
          assert.match(machine.refused("Busy", other), /mounted at "\/one": .*make both read-only/);
        else machine.done(other);
      });
    }

    it("distinguishes buckets by normalized endpoint", () => {
      mount("one", "s3://b", { options: { endpoint: "http://Host:1/" } });
      machine.done(mountCommand("two", "s3://b", { options: { endpoint: "http://host:2" } }));
      const same = mountCommand("three", "s3://b", { options: { endpoint: "http://host:1" } });
      machine.refused("Busy", same);
    });

    it("accepts overlap if both are read-only or the caller allows it", () => {
      mount("one", "file:///a", { readOnly: true });
      mount("two", "file:///a/b", { readOnly: true });
      machine.refused("Busy", mountCommand("three", "file:///a/b"));
      mount("three", "file:///a/b", { overlap: true });
    });

    it("rejects updates that would create a writable overlap", () => {
      const one = mount("one", "file:///a", { readOnly: true });
      mount("two", "file:///a", { readOnly: true });
      machine.refused("Busy", update(one, { readOnly: false }));
      machine.done(update(one, { readOnly: false, overlap: true }));
      mount("x", "s3://b", { options: { endpoint: "http://x" } });
      const y = mount("y", "s3://b", { options: { endpoint: "http://y" } });
      machine.refused("Busy", update(y, { set: { endpoint: "http://x" } }));
    });

    it("lets an overlapping mount become read-only but not writable again", () => {
      const one = mount("one", "file:///a");
      mount("two", "file:///a", { overlap: true });
      machine.done(update(one, { readOnly: true }));
      machine.refused("Busy", update(one, { readOnly: false }));
    });

    it("also checks the root UFS", () => {
      assert.match(machine.refused("Busy", mountCommand("m", "file:///root/sub")), /at "\/"/);
    });
  });

  it("does not open a bucket to those who may write beside its mount point", () => {
    const parent = machine.mkdir("/tmp", { mode: 0o1777, uid: 0 }).inode;
    machine.mkdir("/tmp/planted", { mode: 0o777, uid: user.uid });
    for (const { id } of machine.pending()) machine.ufsDone(id);
    for (const name of ["free", "planted"]) {
      mount(name, `s3://${name}`, { parent });
      const { mode, uid } = machine.at(`/tmp/${name}`);
      assert.deepEqual([mode, uid], [0o755, 0]);
    }
  });

  describe("with an unshared mount", () => {
    const modeOf = (path: string) => machine.at(path).mode;

    it("admits only the owner until it is shared", () => {
      const id = mount("m", "file:///a", { shared: false, owner: { uid: 7, gid: 8 } });
      const { mode, uid, gid } = machine.at("/m");
      assert.deepEqual([mode, uid, gid], [0o700, 7, 8]);
      assert.equal(mountInfoOf(machine.state, mountOf(machine.state, id)!).shared, false);
      machine.done(update(id, { shared: true }));
      assert.equal(modeOf("/m"), 0o755);
      machine.done(update(id, { shared: false }));
      machine.done(update(id, { shared: false }));
      assert.equal(modeOf("/m"), 0o700);
    });

    it("gives the owner only what the UFS directory grants", () => {
      const rootRights = { mode: 0o700, uid: 9, gid: 8 };
      const id = mount("m", "file:///a", { shared: false, owner: { uid: 7, gid: 8 }, rootRights });
      const granted = (uid: number) =>
        [4, 2, 1].filter((bit) =>
          may(machine.state, { uid, gid: 8, groups: [] }, machine.at("/m"), bit),
        );
      assert.deepEqual([granted(7), machine.at("/m").uid], [[], 0]);
      const self = entryOf("", { kind: "directory", ...rootRights, mode: 0o750 });
      machine.done(pageOf(machine.at("/m").id, [], { self }));
      assert.deepEqual([granted(7), granted(6), granted(9)], [[4, 1], [], []]);
      machine.done(update(id, { shared: true }));
      assert.deepEqual(
        [granted(6), granted(9)],
        [
          [4, 1],
          [4, 2, 1],
        ],
      );
      machine.done(update(id, { shared: false }));
      assert.deepEqual([granted(7), granted(6), granted(9)], [[4, 1], [], []]);
    });

    it("rejects modes that admit others", () => {
      const id = mount("m", "file:///a", { shared: false });
      const chmod = (mode: number) => ({
        kind: "setAttributes" as const,
        inode: machine.at("/m").id,
        mode,
        uid: undefined,
        gid: undefined,
        atime: undefined,
        mtime: undefined,
      });
      assert.match(machine.refused("NotPermitted", chmod(0o710)), /root of a private mount/);
      const list = {
        kind: "setXattr" as const,
        inode: machine.at("/m").id,
        name: accessAclName,
        value: encodeAcl(aclOfMode(0o750)),
        how: "set" as const,
      };
      assert.match(machine.refused("NotPermitted", list), /root of a private mount/);
      machine.done(chmod(0o500));
      machine.done(update(id, { shared: true }));
      machine.done(chmod(0o777));
    });
  });

  describe("with a union mount", () => {
    const layer = (name: string, uri: string, overrides: Partial<MountLayer> = {}): MountLayer => ({
      name,
      uri,
      readOnly: false,
      options: {},
      ...overrides,
    });
    const unionOf = (layers: MountLayer[], overrides: Partial<CommandOf<"mount">> = {}) =>
      mountCommand("u", "", { layers, writeLayer: "hot", ...overrides });
    const hot = layer("hot", "file:///hot");
    const cold = layer("cold", "s3://b", { options: { secretKey: "hush", region: "r" } });
    const change = (name: string, of: object = {}) => ({
      name,
      uri: undefined,
      readOnly: undefined,
      set: {},
      unset: [],
      ...of,
    });

    it("stores layers in order and hides credentials", () => {
      const id = machine.done(unionOf([hot, cold])).mount!;
      const mount = mountOf(machine.state, id)!;
      assert.equal(mount.uri, "union://hot+cold");
      assert.deepEqual(mount.layers, [hot, cold]);
      const info = mountInfoOf(machine.state, mount);
      assert.equal(info.writeLayer, "hot");
      assert.deepEqual(info.layers, [hot, { ...cold, options: { region: "r" } }]);
    });

    it("explains why a layer is invalid", () => {
      const tried: [MountLayer[], Partial<CommandOf<"mount">>, RegExp][] = [
        [[hot], {}, /1 layers, expected 2 to 16/],
        [[hot, layer("Cold", "s3://b")], {}, /"Cold" is not a valid layer name/],
        [[hot, layer("hot", "s3://b")], {}, /two layers "hot"/],
        [[hot, layer("cold", "ftp://b")], {}, /layer "cold": the scheme "ftp" is not supported/],
        [
          [hot, cold],
          { writeLayer: "warm" },
          /no layer "warm" to write to, expected one of hot, cold/,
        ],
        [[{ ...hot, readOnly: true }, cold], {}, /the write layer "hot" is read-only/],
        [[hot, cold], { options: { a: "b" } }, /must be set per layer/],
      ];
      for (const [layers, overrides, message] of tried) {
        assert.match(machine.refused("InvalidArgument", unionOf(layers, overrides)), message);
      }
      machine.done(mountCommand("u", "", { layers: [hot, cold], readOnly: true }));
    });

    it("rejects layers that overlap another layer or mount", () => {
      mount("m", "s3://b/p");
      assert.match(machine.refused("Busy", unionOf([hot, cold])), /"s3:\/\/b" contains/);
      const inside = layer("cold", "file:///hot/below");
      assert.match(
        machine.refused("Busy", unionOf([hot, inside])),
        /^"file:\/\/\/hot" contains "file:\/\/\/hot\/below", another layer: .* or use --overlap$/,
      );
      assert.match(
        machine.refused("Busy", mountCommand("n", "s3://b/p")),
        /^"s3:\/\/b\/p" is mounted at "\/m": /,
      );
      machine.done(unionOf([hot, layer("cold", "file:///cold")]));
      machine.refused("Busy", mountCommand("n", "file:///cold/x"));
      mount("n", "file:///cold/x", { overlap: true });
    });

    it("adds, removes and reorders layers, keeping unspecified settings", () => {
      const id = machine.done(unionOf([hot, cold])).mount!;
      const layers = () => mountOf(machine.state, id)!.layers!;
      const more = [
        change("cold", { set: { region: "s" } }),
        change("hot"),
        change("archive", { uri: "file:///archive", readOnly: true }),
      ];
      machine.done(update(id, { layers: more }));
      assert.deepEqual(layers(), [
        { ...cold, options: { secretKey: "hush", region: "s" } },
        hot,
        layer("archive", "file:///archive", { readOnly: true }),
      ]);
      assert.equal(mountOf(machine.state, id)!.uri, "union://cold+hot+archive");
      const refusedWith = (wanted: ReturnType<typeof change>[]) =>
        machine.refused("InvalidArgument", update(id, { layers: wanted }));
      assert.match(refusedWith([change("cold"), change("archive")]), /no layer "hot" to write to/);
      assert.match(refusedWith([change("hot"), change("new")]), /layer "new": it is not a UFS URI/);
      mount("m", "file:///taken");
      const taken = change("taken", { uri: "file:///taken" });
      machine.refused("Busy", update(id, { layers: [change("hot"), change("cold"), taken] }));
      machine.done(update(id, { layers: [change("hot"), change("cold")] }));
      assert.deepEqual(
        layers().map(({ name }) => name),
        ["hot", "cold"],
      );
      const one = mount("one", "file:///one");
      machine.refused("InvalidArgument", update(one, { layers: [change("hot"), change("cold")] }));
    });
  });

  it("changes and removes options without showing credentials", () => {
    const options = { endpoint: "http://x", accessKey: "key", secretKey: "hush" };
    const id = mount("m", "s3://b", { options });
    machine.done(update(id, { set: { secretKey: "new", region: "r" }, unset: ["accessKey"] }));
    const changed = mountOf(machine.state, id)!;
    assert.deepEqual(changed.options, { endpoint: "http://x", secretKey: "new", region: "r" });
    const info = mountInfoOf(machine.state, changed);
    assert.deepEqual(info.options, { endpoint: "http://x", region: "r" });
    machine.done(update(rootMountId, { set: { region: "s" } }));
    assert.equal(mountOf(machine.state, rootMountId)!.options["region"], "s");
    machine.refused("NotFound", update(77 as MountId));
  });

  it("rejects read-only until write-back finishes", () => {
    const id = mount("m", "file:///a");
    queueOne("/m");
    assert.match(machine.refused("Busy", update(id, { readOnly: true })), /not in the UFS yet/);
    machine.done(update(id, { set: { any: "thing" } }));
    assert.ok(machine.pending().length > 0, "what waits goes on waiting");
    machine.settle();
    machine.done(update(id, { readOnly: true }));
    const parent = machine.at("/m").id;
    const create = { kind: "deleteTree" as const, parent, name: "d" };
    assert.match(machine.refused("ReadOnly", create), /read-only/);
    machine.done(update(id, { readOnly: false }));
    assert.ok(machine.removeTree(parent, "d").ok);
  });

  for (const size of [0, 50]) {
    it(`rejects read-only while an open file of ${size} bytes needs write-back`, () => {
      const id = mount("m", "file:///a");
      machine.done(pageOf(machine.at("/m").id, [entryOf("log")]));
      const session = machine.openSession();
      const inode = machine.at("/m/log").id;
      const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
      const extents = extentsOver(writeId, 0, size);
      const holders = [machine.worker("w")];
      machine.done(commitCommand({ inode, writeId, size, extents, holders }), session);
      assert.match(
        machine.refused("Busy", update(id, { readOnly: true })),
        /"\/m\/log" is being written .*\(fs persist \/m\/log\)/,
      );
      machine.done({ kind: "persist", inode });
      machine.settle();
      machine.done(update(id, { readOnly: true }));
      machine.done({ kind: "releaseLease", inode, writeId }, session);
      assert.equal(persistenceOf[machine.inode(inode).writeback.kind], "persisted");
    });
  }

  it("accepts read-only while cache-only files are being written", () => {
    const id = mount("m", "file:///a");
    const parent = machine.at("/m").id;
    machine.done(pageOf(parent, []));
    const session = machine.openSession();
    const holders = [machine.worker("w")];
    const { inode } = machine.write("/m/cached", 7, { holders, session, writeType: "MUST_CACHE" });
    machine.done({ kind: "lease", inode }, session);
    machine.create("/elsewhere", { lease: true }, session);
    machine.create("/m/unlinked", { lease: true }, session);
    machine.done({ kind: "unlink", parent, name: "unlinked", held: false });
    machine.done(update(id, { readOnly: true }));
  });

  describe("on unmount", () => {
    const away: CommandOf<"unmount"> = { kind: "unmount", parent: rootInodeId, name: "m" };
    const queued = (id: MountId) =>
      machine
        .pending()
        .filter(({ mountId }) => mountId === id)
        .map((op) => op.id);
    /** Creates a file that is not written back automatically. */
    const cacheOnly = (path: string, session = machine.openSession()) => {
      const holders = [machine.worker("w")];
      machine.write(path, 7, { holders, session, writeType: "MUST_CACHE" });
    };

    it("rejects unpersisted data, reporting path, size and a hint", () => {
      mount("m", "file:///a");
      machine.done(pageOf(machine.at("/m").id, []));
      machine.mkdir("/m/d", { writeType: "MUST_CACHE" });
      cacheOnly("/m/d/f");
      assert.match(
        machine.refused("Busy", away),
        /7 bytes of files below "\/m" are not persisted; persist them \(fs persist \/m\), .*--force/,
      );
      machine.done({ kind: "unlink", parent: machine.at("/m/d").id, name: "f", held: false });
      assert.match(machine.refused("Busy", away), /not persisted or are open for writing/);
      machine.done({ kind: "persist", inode: machine.at("/m/d").id });
      machine.settle();
      machine.done(away);
      assert.ok(!machine.exists("/m"));
    });

    it("rejects an empty unpersisted file, and a persisted file that is open for writing", () => {
      mount("m", "file:///a");
      machine.done(pageOf(machine.at("/m").id, []));
      const { inode } = machine.create("/m/_SUCCESS", { writeType: "MUST_CACHE" });
      machine.refused("Busy", away);
      machine.done({ kind: "persist", inode });
      machine.settle();
      const session = machine.openSession();
      machine.done({ kind: "lease", inode }, session);
      machine.refused("Busy", away);
      machine.done({ kind: "closeSession", session });
      machine.done(away);
    });

    it("sees data written by the same entry", () => {
      mount("m", "file:///a");
      machine.done(pageOf(machine.at("/m").id, []));
      const session = machine.openSession();
      const { inode } = machine.create("/m/f", { writeType: "MUST_CACHE" });
      const { writeId } = machine.done({ kind: "lease", inode }, session);
      const holders = [machine.worker("w")];
      const extents = extentsOver(writeId!, 0, 3);
      const written = commitCommand({ inode, writeId: writeId!, size: 3, extents, holders });
      const { results } = machine.apply(
        requestOf([written], { session, sequence: 1, acknowledgedBelow: 1 }),
        requestOf([away]),
      );
      assert.deepEqual(
        results.flat().map(({ ok }) => ok),
        [true, false],
      );
    });

    it("discards queued operations and unpersisted data only if forced", () => {
      const id = mount("m", "file:///a");
      const other = mount("other", "file:///b");
      queueOne("/m");
      queueOne("/other");
      cacheOnly("/m/d/only-here");
      assert.match(machine.refused("Busy", away), /changes are not in the UFS yet.*--force/);
      const [first, ...rest] = queued(id);
      assert(rest.length > 0);
      const part = machine.done({ ...away, force: [first!, first!, ...queued(other)] });
      assert.equal(part.count, rest.length);
      assert.ok(machine.exists("/m/d/f"));
      assert.equal(mountOf(machine.state, other)!.pendingOps, queued(other).length);
      machine.done({ ...away, force: rest });
      assert.ok(!machine.exists("/m"));
      assert.deepEqual(queued(id), []);
      assert(queued(other).length > 0);
    });

    it("fails the next commit of an open writer if forced", () => {
      mount("m", "file:///a");
      machine.done(pageOf(machine.at("/m").id, [entryOf("x")]));
      const session = machine.openSession();
      const inode = machine.at("/m/x").id;
      const { writeId } = machine.done({ kind: "lease", inode }, session);
      machine.done({ ...away, force: [] });
      const holders = [machine.worker("w")];
      const late = commitCommand({ inode, writeId: writeId!, size: 3, holders });
      assert.match(machine.refused("NotFound", late, session), /its mount is gone/);
    });

    it("limits force to the superuser, no nested mounts, and 1,000 operations at a time", () => {
      mount("m", "file:///a");
      machine.done(pageOf(machine.at("/m").id, []));
      const force = Array.from({ length: 1001 }, (_, i) => i as WritebackOpId);
      assert.match(machine.refused("InvalidArgument", { ...away, force }), /got 1001 operations/);
      const { results } = machine.apply(requestOf([{ ...away, force: [] }], { caller: user }));
      assert.equal((results[0]![0] as { code?: string }).code, "NotPermitted");
      machine.done({ ...mountCommand("in", "file:///b"), parent: machine.at("/m").id });
      assert.match(machine.refused("Busy", { ...away, force: [] }), /is mounted below/);
    });
  });

  it("agrees with a plain table through any mounts, updates and unmounts [slow]", async () => {
    const stores = ["file:///a", "file:///a/b", "file:///c", "s3://b", "s3://b/p"];
    const name = fc.constantFrom("m1", "m2", "m3");
    const flag = fc.option(fc.boolean(), { nil: undefined });
    const step = fc.oneof(
      fc.record({
        kind: fc.constant("mount" as const),
        name,
        uri: fc.constantFrom(...stores),
        readOnly: fc.boolean(),
        shared: flag,
        overlap: flag,
      }),
      fc.record({ kind: fc.constant("unmount" as const), name }),
      fc.record({
        kind: fc.constant("update" as const),
        name,
        readOnly: flag,
        shared: flag,
        overlap: flag,
        value: fc.option(fc.constantFrom("1", "2"), { nil: undefined }),
      }),
    );
    const overlap = (a: string, b: string) =>
      `${a}/`.startsWith(`${b}/`) || `${b}/`.startsWith(`${a}/`);
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 25 }), (steps) => {
        machine = Machine.make();
        const table = new Map<
          string,
          {
            id: MountId;
            uri: string;
            readOnly: boolean;
            shared: boolean;
            option?: string | undefined;
          }
        >();
        const clashes = (uri: string, readOnly: boolean, but?: string) =>
          [...table].some(
            ([at, other]) => at !== but && overlap(uri, other.uri) && !(readOnly && other.readOnly),
          );
        for (const each of steps) {
          const known = table.get(each.name);
          if (each.kind === "mount") {
            const { uri, readOnly, shared, overlap: may } = each;
            const result = machine.run(
              mountCommand(each.name, uri, {
                readOnly,
                ...(shared === undefined ? {} : { shared }),
                ...(may === undefined ? {} : { overlap: may }),
              }),
            );
            const wanted = known === undefined && (may === true || !clashes(uri, readOnly));
            assert.equal(result.ok, wanted, JSON.stringify(each));
            if (result.ok) {
              const id = result.mount!;
              table.set(each.name, { id, uri, readOnly, shared: shared ?? true });
            }
          } else if (each.kind === "unmount") {
            const result = machine.run({ kind: "unmount", parent: rootInodeId, name: each.name });
            assert.equal(result.ok, known !== undefined);
            table.delete(each.name);
          } else if (known !== undefined) {
            const { readOnly, shared, overlap: may, value } = each;
            const set: Record<string, string> = value === undefined ? {} : { key: value };
            const result = machine.run(update(known.id, { readOnly, shared, overlap: may, set }));
            const opens = known.readOnly && readOnly === false;
            const wanted = may === true || !opens || !clashes(known.uri, false, each.name);
            assert.equal(result.ok, wanted, JSON.stringify(each));
            if (!wanted) continue;
            known.readOnly = readOnly ?? known.readOnly;
            known.shared = shared ?? known.shared;
            known.option = value ?? known.option;
          }
        }
        const shown = mountsOf(machine.state)
          .slice(1)
          .map((mount) => [
            mountInfoOf(machine.state, mount).path,
            ...[mount.uri, mount.readOnly, mount.sharedMode === undefined, mount.options["key"]],
          ]);
        const wanted = [...table].map(([at, of]) => [
          `/${at}`,
          ...[of.uri, of.readOnly, of.shared, of.option],
        ]);
        assert.deepEqual(new Set(shown.map(String)), new Set(wanted.map(String)));
      }),
    );
  });
});
