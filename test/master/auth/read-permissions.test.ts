/** Tests read permissions by calling the master's handlers as different users. */
import assert from "node:assert/strict";
import { systemClock } from "../../../src/lib/clock.ts";
import { type ErrorCode, hasCode, WeirError } from "../../../src/lib/errors.ts";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import type { MasterParts, MasterServer } from "../../../src/master/handlers/context.ts";
import { serveBackup } from "../../../src/master/handlers/backup.ts";
import { serveCluster } from "../../../src/master/handlers/cluster.ts";
import { serveLineage } from "../../../src/master/handlers/lineage/lineage.ts";
import { serveNamespace } from "../../../src/master/handlers/namespace/lookups.ts";
import { servePaths } from "../../../src/master/handlers/paths.ts";
import { sharesIn } from "../../../src/master/state/core/path-policies.ts";
import { pathOf } from "../../../src/master/state/core/queries.ts";
import { noPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import { permission } from "../../../src/rpc/inode-rules/access.ts";
import { insecurePrincipal } from "../../../src/security/principal.ts";
import { accessAclName, type Acl, encodeAcl } from "../../../src/rpc/inode-rules/acl.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { Method } from "../../../src/rpc/tcp/method.ts";
import { type Actor, type Caller, uidOf } from "../../../src/rpc/protocol/namespace.ts";
import { Machine } from "../state/machine-fixture.ts";

const ann: Caller = { uid: 1, gid: 10, groups: [50] };
const bob: Caller = { uid: 2, gid: 20, groups: [50] };
const eve: Caller = { uid: 3, gid: 30, groups: [] };
const stale = { consistency: "stale" } as const;

type Handler = (request: unknown, call: unknown) => unknown;

/** A master's handlers on `machine`. Calls to workers return empty results. */
class Served {
  readonly machine = Machine.make();
  readonly #handlers = new Map<string, Handler>();
  readonly #call = { principal: insecurePrincipal, signal: new AbortController().signal };

  constructor({ isFollower = false } = {}) {
    const { state } = this.machine;
    const layoutOf = (inode: InodeId) => Promise.resolve({ status: { inode } });
    const layouts = { layoutOf, isLost: () => false, awaitsObject: () => false };
    const parts = {
      metastore: state,
      config: { master: { syncIntervalMs: -1 } },
      clock: systemClock,
      leadership: {
        leaderTerm: {},
        status: { role: "leader" },
        whenLeading: () => Promise.resolve(),
      },
      raft: { readIndex: () => Promise.resolve(0) },
      machine: { appliedIndex: 0, waitApplied: () => Promise.resolve() },
      locations: { blockFilesOf: () => [] },
      leading: () => ({ layouts, observer: {}, dispatcher: { stalls: { totalMs: 0 } } }),
      leader: () =>
        Promise.resolve({
          layouts,
          shares: {
            list: () => sharesIn(state).map((id) => ({ id, path: pathOf(state, id) })),
          },
          ufsFreeSpace: { bytesOf: () => Promise.resolve(0) },
          recovery: {
            survey: { targetsOf: () => Promise.resolve([]) },
            recoverAll: () => Promise.resolve({ jobs: 0 }),
            run: () => Promise.resolve(),
          },
        }),
      ...(isFollower && {
        leading: () => undefined,
        leader: () => Promise.reject(new WeirError("NotLeader", "no")),
        follower: { layouts: () => Promise.resolve(layouts) },
      }),
    } as unknown as MasterParts;
    const keep = ({ name }: { name: string }, handler: Handler) =>
      this.#handlers.set(name, handler);
    const server = { handle: keep, handleStream: keep } as unknown as MasterServer;
    for (const serve of [serveNamespace, servePaths, serveLineage, serveCluster, serveBackup]) {
      serve(server, parts);
    }
  }

  async call<Q, S>({ name }: Method<Q, S>, request: Q): Promise<S> {
    const { caller = "superuser" } = request as { caller?: Actor };
    const authorized = { ...request, caller };
    return (await this.#handlers.get(name)!(authorized, this.#call)) as S;
  }

  async denied<Q, S>(
    method: Method<Q, S>,
    request: Q,
    code: ErrorCode = "PermissionDenied",
  ): Promise<void> {
    const called = async () => this.call(method, request);
    await assert.rejects(called, (thrown) => hasCode(thrown, code), `${method.name} answered`);
  }
}

describe("a user's read", () => {
  let served: Served;
  let machine: Machine;

  beforeEach(() => {
    served = new Served();
    machine = served.machine;
  });

  const dir = (path: string, mode: number) => machine.mkdir(path, { mode, uid: 1, gid: 10 }).inode;
  const file = (path: string, mode: number) =>
    machine.create(path, { mode, uid: 1, gid: 10 }).inode;

  it("gets no layout from a follower's stale state, which may lack a revocation", async () => {
    served = new Served({ isFollower: true });
    const { inode } = served.machine.create("/f", { mode: 0o644 });
    const range = { inode, offset: 0, length: 1, opened: false, caller: bob };
    const read = { ...stale, caller: bob, withLayout: true };
    await served.denied(masterApi.layout, { ...range, ...stale }, "NotLeader");
    await served.denied(masterApi.lookup, { parent: rootInodeId, name: "f", ...read }, "NotLeader");
    await served.denied(masterApi.resolve, { path: "/f", forReading: true, ...read }, "NotLeader");
    const page = { directory: rootInodeId, after: undefined, limit: 9, withLayouts: true };
    await served.denied(masterApi.list, { ...page, ...stale }, "NotLeader");
    await served.call(masterApi.layout, { ...range, consistency: "linearizable" });
  });

  it("of a name requires search permission, even if the name is missing", async () => {
    const closed = dir("/closed", 0o766);
    const open = dir("/open", 0o711);
    const { inode } = machine.create("/open/f", { mode: 0 });
    machine.create("/closed/f");
    for (const name of ["f", "missing", ".", ".."]) {
      await served.denied(masterApi.lookup, { parent: closed, name, ...stale, caller: bob });
    }
    const found = { parent: open, name: "f", ...stale, caller: bob };
    assert.equal((await served.call(masterApi.lookup, found)).status.inode, inode);
    await served.denied(masterApi.lookup, { ...found, name: "missing" }, "NotFound");
    await served.call(masterApi.lookup, { parent: closed, name: "f", ...stale });
    await served.call(masterApi.lookup, { parent: closed, name: "f", ...stale, caller: ann });
  });

  it("of the shares of the cache reveals no name in a directory that it may not list", async () => {
    const policy = { ...noPolicy, cacheShare: { minBytes: 1, maxBytes: undefined } };
    machine.mkdir("/home", { mode: 0o711, uid: 0, gid: 0 });
    for (const [path, mode, uid, gid] of [
      ["/open", 0o700, 0, 0],
      ["/home/ann", 0o755, 1, 10],
      ["/home/ann/data", 0o755, 0, 0],
      ["/home/team", 0o770, 0, 50],
      ["/home/drop", 0o777, 0, 0],
    ] as const) {
      const { inode } = machine.mkdir(path, { mode, uid, gid });
      machine.done({ kind: "setPathPolicy", inode, policy });
    }
    const shownTo = async (caller?: Caller) =>
      (await served.call(masterApi.cacheShares, { caller })).shares.map(({ path }) => path);
    assert.deepEqual(await shownTo(ann), ["/open", "/home/ann", "/home/ann/data", "/home/team"]);
    assert.deepEqual(await shownTo(bob), ["/open", "/home/team"]);
    assert.deepEqual(await shownTo(eve), ["/open"]);
    assert.equal((await shownTo()).length, 5);
  });

  it("of a job by its output refuses a path that would stall the master", async () => {
    const request = { name: undefined, outputs: ["/.".repeat(2048)], caller: bob };
    await served.denied(masterApi.findLineage, request, "InvalidArgument");
  });

  it("of a path requires search permission on ancestors only", async () => {
    dir("/a", 0o755);
    dir("/a/b", 0o700);
    dir("/a/b/c", 0o755);
    const resolve = (path: string, caller?: Caller) => ({ path, ...stale, caller });
    await served.call(masterApi.resolve, resolve("/a/b", bob));
    await served.denied(masterApi.resolve, resolve("/a/b/c", bob));
    await served.denied(masterApi.resolve, resolve("/a/b/missing/x", bob));
    await served.call(masterApi.resolve, resolve("/a/b/c", ann));
    await served.call(masterApi.resolve, resolve("/a/b/c"));
    machine.done({ ...chmod(rootInodeId, 0o700) });
    await served.call(masterApi.resolve, resolve("/", bob));
    await served.denied(masterApi.resolve, resolve("/a", bob));
  });

  it("of a listing requires read and search permission", async () => {
    const list = (directory: InodeId, caller?: Caller) => ({
      directory,
      after: undefined,
      limit: 10,
      ...stale,
      caller,
    });
    for (const [mode, allowed] of [
      [0o705, true],
      [0o704, false],
      [0o701, false],
    ] as const) {
      const directory = dir(`/${mode.toString(8)}`, mode);
      if (allowed) await served.call(masterApi.list, list(directory, bob));
      else await served.denied(masterApi.list, list(directory, bob));
      await served.call(masterApi.list, list(directory, ann));
      await served.call(masterApi.list, list(directory));
    }
  });

  it("of content requires read permission, unless the owner has the file open", async () => {
    const inode = file("/f", 0o040);
    const layout = (
      caller: Caller | undefined,
      of: { length?: number; opened?: boolean } = {},
    ) => ({
      inode,
      offset: 0,
      length: 10,
      ...stale,
      caller,
      ...of,
    });
    await served.denied(masterApi.layout, layout(bob));
    await served.denied(masterApi.layout, layout(bob, { opened: true }));
    await served.denied(masterApi.layout, layout(ann));
    await served.call(masterApi.layout, layout(ann, { opened: true }));
    await served.call(masterApi.layout, layout({ ...eve, groups: [10] }));
    await served.call(masterApi.layout, layout(undefined));
    // Reading the block size needs no permission.
    await served.call(masterApi.layout, layout(bob, { length: 0 }));
  });

  it("of a status requires only the requested access", async () => {
    const inode = file("/f", 0o640);
    const status = (caller: Caller | undefined, access?: number) => ({
      inode,
      ...stale,
      caller,
      access,
    });
    await served.call(masterApi.getStatus, status(bob));
    await served.denied(masterApi.getStatus, status(bob, permission.read));
    await served.call(masterApi.getStatus, status(ann, permission.read | permission.write));
    await served.denied(masterApi.getStatus, status(ann, permission.execute));
    await served.denied(masterApi.getStatus, status(undefined, permission.execute));
    await served.call(masterApi.getStatus, status(undefined, permission.write));
  });

  it("honors ACLs", async () => {
    const inode = file("/f", 0o600);
    const acl: Acl = [
      { tag: "userObj", permissions: 6 },
      { tag: "user", id: bob.uid, permissions: 6 },
      { tag: "groupObj", permissions: 0 },
      { tag: "mask", permissions: 4 },
      { tag: "other", permissions: 0 },
    ];
    machine.done({
      kind: "setXattr",
      inode,
      name: accessAclName,
      value: encodeAcl(acl),
      how: "set",
    });
    const status = (caller: Caller, access: number) => ({ inode, ...stale, caller, access });
    await served.call(masterApi.getStatus, status(bob, permission.read));
    await served.denied(masterApi.getStatus, status(bob, permission.write));
    await served.denied(masterApi.getStatus, status(eve, permission.read));
  });

  it("of an inode's path requires search permission on all ancestors", async () => {
    dir("/a", 0o700);
    const inode = file("/a/f", 0o644);
    await served.denied(masterApi.pathOf, { inode, caller: bob });
    assert.equal((await served.call(masterApi.pathOf, { inode, caller: ann })).path, "/a/f");
    assert.equal((await served.call(masterApi.pathOf, { inode })).path, "/a/f");
  });

  it("of usage requires access to any link, and of the path to the primary link", async () => {
    dir("/a", 0o700);
    const inode = file("/a/f", 0o644);
    const usage = { inodes: [inode], ...stale, caller: bob };
    await served.denied(masterApi.usageOf, usage);
    await served.denied(masterApi.statFs, { inode, caller: bob });
    machine.done({ kind: "link", inode, parent: dir("/open", 0o755), name: "f" });
    assert.equal((await served.call(masterApi.usageOf, usage)).usages.length, 1);
    await served.call(masterApi.statFs, { inode, caller: bob });
    await served.denied(masterApi.pathOf, { inode, caller: bob });
  });

  it("starts no recovery or eviction without permission", async () => {
    const inode = file("/f", 0o640);
    await served.denied(masterApi.recover, { inode, caller: bob });
    await served.call(masterApi.recover, { inode, caller: ann });
    await served.denied(masterApi.free, { inode, caller: bob });
    const notPersisted = "InvalidArgument";
    await served.denied(masterApi.free, { inode, caller: ann }, notPersisted);
  });

  it("of tree operations shows only their own, except for the superuser", async () => {
    const inode = dir("/a", 0o755);
    const change = { mode: undefined, uid: undefined, gid: 50 };
    const start = { kind: "startTreeOp", inode, change } as const;
    assert.ok(machine.runAs(ann, start).ok);
    machine.done(start);
    const told = async (caller?: Caller) =>
      (await served.call(masterApi.treeOps, { caller })).treeOps.map((each) => uidOf(each.caller));
    assert.deepEqual(await told(ann), [ann.uid]);
    assert.deepEqual(await told(bob), []);
    assert.deepEqual(await told(), [ann.uid, undefined]);
  });

  it("of the recovery time or backups requires the superuser, as do membership changes", async () => {
    const by = { caller: ann };
    const lineage = 1 as never;
    const place = { name: "m", host: "h", raftPort: 1, rpcPort: 2, ...by };
    const no = "NotPermitted";
    await served.denied(masterApi.recoveryBound, by, no);
    await served.denied(masterApi.addMember, { ...place, promote: true }, no);
    await served.denied(masterApi.removeMember, { name: "m", ...by }, no);
    await served.denied(masterApi.promoteMember, { name: "m", ...by }, no);
    await served.denied(masterApi.replaceMember, place, no);
    await served.denied(masterApi.transferLeadership, { to: undefined, ...by }, no);
    await served.denied(masterApi.backup as never, by, no);
    await served.denied(masterApi.lineageOf, { lineage }, "NotFound");
  });
});

function chmod(inode: InodeId, mode: number) {
  const none = undefined;
  return {
    kind: "setAttributes" as const,
    inode,
    mode,
    uid: none,
    gid: none,
    atime: none,
    mtime: none,
  };
}
