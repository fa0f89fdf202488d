import assert from "node:assert/strict";
import * as fc from "fast-check";
import { batchesOf } from "../../../../src/lib/collections/batches.ts";
import { type InodeId, rootInodeId, type SessionId } from "../../../../src/lib/ids.ts";
import { leaseSummaryKey, userHoldingsKey } from "../../../../src/master/state/core/keys.ts";
import { isInSubtree } from "../../../../src/master/state/core/queries.ts";
import {
  maxRecallsPerEntry,
  recallsFor,
} from "../../../../src/master/state/directory-leases/claims.ts";
import { maxExclusivePerUser } from "../../../../src/master/state/directory-leases/eligibility.ts";
import {
  holdingsOf,
  holdingsOfUser,
  isInClass,
  leasesHeldBy,
  leaseSummary,
  leaseSummaryOf,
  recallOf,
  userHoldings,
} from "../../../../src/master/state/directory-leases/table.ts";
import { leaseClasses, marksOn } from "../../../../src/master/state/directory-leases/tree.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import {
  contendedMs,
  type LeaseMode,
  type LeaseRecall,
  maxLeaseBatch,
} from "../../../../src/rpc/protocol/directory-leases.ts";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import { checkInvariants } from "../invariants.ts";
import { createCommand, Machine, requestOf } from "../machine-fixture.ts";

describe("many directory leases", () => {
  let machine: Machine;
  let sequence = 0;

  function start(): void {
    machine = Machine.make();
    machine.isChecked = false;
  }
  beforeEach(start);

  function send(commands: readonly Command[], session: SessionId, uid?: number) {
    const user = uid && { caller: { uid, gid: uid, groups: [] }, isUntrusted: true };
    const fields = { session, sequence: ++sequence, acknowledgedBelow: sequence, ...(user || {}) };
    return machine.apply(requestOf(commands, fields));
  }
  const acquire = (all: readonly InodeId[], session: SessionId, uid?: number) =>
    send(
      [...batchesOf(all, maxLeaseBatch)].map((inodes) => ({
        kind: "acquireDirectories",
        inodes,
        mode: "shared",
      })),
      session,
      uid,
    );
  const open = { fileKind: "directory", mode: 0o777 } as const;
  function makeTree(name: string, count: number): InodeId[] {
    const { inode } = machine.mkdir(`/${name}`, open);
    const commands = Array.from({ length: count }, (_, i) => createCommand(inode, `${i}`, open));
    return [...batchesOf(commands, 1000)].flatMap((batch) =>
      machine
        .apply(requestOf(batch))
        .results[0]!.flatMap((each) => (each.ok ? each.status!.inode : [])),
    );
  }
  const rename = (sourceName: string, targetName: string, targetParent = rootInodeId): Command => ({
    kind: "rename",
    sourceParent: rootInodeId,
    sourceName,
    targetParent,
    targetName,
    noReplace: false,
  });

  it("fit for 1,000 mounts of one user, at a cost that does not grow with them", function () {
    this.timeout(120_000);
    const directories = makeTree("data", 3001);
    const last = directories.pop()!;
    machine.mkdir("/other");
    machine.mkdir("/other/sub");
    const sessions = Array.from({ length: 1000 }, () => machine.openSession());
    // All of them share a few directories, and 12 have all: 11 used to exhaust a user's leases.
    for (const [i, session] of sessions.entries())
      acquire(i < 12 ? directories : directories.slice(0, 2), session, 5);
    assert.equal(leaseSummaryOf(machine.state).count, 12 * 3000 + 988 * 2);
    for (const session of sessions.slice(1)) acquire([last], session, 5);
    const { rows } = acquire([last], sessions[0]!, 5);
    assert.equal(holdingsOf(machine.state, sessions[0]!).all, 3001);
    assert(rows[0]! <= 200, `a grant accessed ${rows[0]} rows`);
    const largest = Math.max(...machine.state.entries("dir").map(([, value]) => value.length));
    assert(largest <= 1024, `a row has ${largest} bytes`);

    const { state } = machine;
    let reads = 0;
    const counting = {
      get: state.get.bind(state),
      read: ((schema, key) => (reads++, state.read(schema, key))) as typeof state.read,
    };
    const claim = (path: string) =>
      ({ directory: machine.at(path).id, isTree: true, against: "untrusted" }) as const;
    assert.deepEqual([recallsFor(counting, [claim("/other")], undefined), reads], [[], 2]);
    assert.equal(recallsFor(counting, [claim("/data")], undefined).length, maxRecallsPerEntry);
    assert(reads <= 2 * maxRecallsPerEntry, `${reads} reads`);
  });

  const chmod = (inode: InodeId): Command => ({
    kind: "setAttributes",
    inode,
    mode: 0o755,
    uid: undefined,
    gid: undefined,
    atime: undefined,
    mtime: undefined,
  });
  /** Repeats a command until it runs, and lets each round's recalls time out. */
  function costOf(command: Command) {
    const notified: SessionId[] = [];
    for (let rounds = 0; ; rounds++) {
      const { blockedBy, changes, results } = machine.apply(requestOf([command]));
      if (blockedBy![0] === undefined) {
        assert(results[0]![0]!.ok);
        return { rounds, notices: notified.length, sessions: new Set(notified) };
      }
      notified.push(...changes.leaseRecalls!.map(({ session }) => session));
      for (const recalls of batchesOf(blockedBy![0], maxLeaseBatch))
        machine.done({ kind: "revokeDirectories", recalls });
    }
  }

  it("cost a chmod or move above them one round, and one recall per session", function () {
    this.timeout(120_000);
    const directories = makeTree("data", 3000);
    const elsewhere = makeTree("other", 1);
    const spare = machine.mkdir("/data/spare").inode;
    const [small, bystander] = [machine.openSession(), machine.openSession()];
    const large = Array.from({ length: 6 }, () => machine.openSession());
    for (const session of large) acquire(directories, session, 5);
    acquire(directories.slice(-1), small, 6);
    acquire(elsewhere, bystander, 7);
    const all = { rounds: 1, notices: 7, sessions: new Set([...large, small]) };
    assert.deepEqual(costOf(chmod(machine.at("/data").id)), all);
    // The rows remain, but only a new lease is in the way, even one that was moved into the tree.
    assert.equal(costOf(rename("data", "moved")).rounds, 0);
    machine.clusterTimeMs += contendedMs;
    acquire(elsewhere, small, 6);
    machine.done({ kind: "endDirectoryLeases", session: bystander });
    send([rename("other", "other", spare)], small);
    assert.deepEqual(costOf(rename("moved", "data")).sessions, new Set([small]));
    checkInvariants(machine.state);
    for (const session of all.sessions) machine.done({ kind: "endDirectoryLeases", session });
    assert.deepEqual(machine.state.entries("dir"), []);
  });

  it("are recalled again if they were granted during their user's recall", () => {
    const [first, second] = [makeTree("first", 2100), makeTree("second", 1400)];
    const sessions = [1, 2, 3].map(() => machine.openSession());
    for (const session of sessions.slice(1)) acquire(first, session, 5);
    const [open] = machine.apply(requestOf([rename("first", "a")])).blockedBy![0]!;
    for (const session of sessions) acquire(second, session, 5);
    const { blockedBy, changes } = machine.apply(requestOf([rename("second", "b")]));
    assert.deepEqual([blockedBy![0]!.map(({ id }) => id), changes.size], [[open!.id], 0]);
    machine.done({ kind: "revokeDirectories", recalls: [open!] });
    assert.deepEqual(
      [costOf(rename("second", "b")).notices, costOf(rename("first", "a")).notices],
      [3, 0],
    );
  });

  /** Makes `/data` with more leases of user 5 than one log entry can recall. */
  function crowd(): InodeId[] {
    const directories = makeTree("data", 2100);
    for (let i = 0; i < 2; i++) acquire(directories, machine.openSession(), 5);
    return directories;
  }
  const lease = (inode: InodeId, mode: LeaseMode = "shared"): Command => ({
    kind: "acquireDirectories",
    inodes: [inode],
    mode,
  });
  const blockersOf = (command: Command) => machine.apply(requestOf([command])).blockedBy![0];
  function timeOut(all: readonly LeaseRecall[] = []): void {
    for (const recalls of batchesOf(all, maxLeaseBatch))
      machine.done({ kind: "revokeDirectories", recalls });
  }
  const policy = (inode: InodeId): Command => ({
    kind: "setPathPolicy",
    inode,
    policy: { ...noPolicy, syncIntervalMs: 0 },
  });

  it("recall no user whose only lease was granted by the waiting request", () => {
    machine.done({ ...chmod(rootInodeId), mode: 0o777 } as Command);
    const [inode] = crowd();
    const { blockedBy } = send([lease(inode!), rename("data", "moved")], machine.openSession(), 6);
    assert.deepEqual(
      blockedBy![0]!.map(({ user }) => user),
      [5],
    );
    checkInvariants(machine.state);
  });

  it("recall a user only once for leases that it has all released", () => {
    const [inode] = crowd();
    const [elsewhere, session] = [makeTree("other", 1), machine.openSession()];
    acquire([inode!], session, 6);
    timeOut(blockersOf(chmod(machine.at("/data").id)));
    machine.done({ kind: "endDirectoryLeases", session });
    acquire(elsewhere, session, 6);
    assert.equal(costOf(chmod(machine.at("/data").id)).rounds, 0);
  });

  it("of ordinary users cost a policy one round, and those of mounts are recalled singly", () => {
    const [inode] = crowd();
    const [mount, writer] = [machine.openSession(), machine.openSession()];
    acquire([inode!], mount);
    acquire(makeTree("other", 1), mount);
    send([lease(machine.mkdir("/data/own", open).inode, "exclusive")], writer, 6);
    const { rounds, notices } = costOf(policy(machine.at("/data").id));
    const left = [
      holdingsOf(machine.state, mount).all,
      holdingsOf(machine.state, writer).exclusive,
    ];
    assert.deepEqual({ rounds, notices, left }, { rounds: 1, notices: 5, left: [1, 0] });
    checkInvariants(machine.state);
  });

  it("do not hide a mount's own leases when it moves their tree to another sync interval", () => {
    const [directories, mount] = [crowd(), machine.openSession()];
    const { inode } = machine.mkdir("/synced");
    machine.done(policy(inode));
    acquire(directories, mount);
    const move = () => send([rename("data", "data", inode)], mount).blockedBy![0];
    timeOut(move());
    assert.deepEqual([move(), holdingsOf(machine.state, mount).recalled], [undefined, 2100]);
  });

  describe("cannot keep a request waiting", () => {
    const own = { uid: 5, gid: 5 };
    let [tree, inside, session] = [rootInodeId, rootInodeId, 0 as SessionId];
    beforeEach(() => {
      machine.done({ ...chmod(rootInodeId), mode: 0o777 } as Command);
      inside = makeTree("data", 1)[0]!;
      [tree, session] = [machine.at("/data").id, machine.openSession()];
      send([lease(inside, "exclusive")], session, 5);
    });

    for (const [name, commandOf] of Object.entries({ chmod, policy })) {
      it(`for a ${name} by being moved into its tree`, () => {
        acquire(makeTree("outside", 1), session, 5);
        timeOut(blockersOf(commandOf(tree)));
        const move = () => send([rename("outside", "in", inside)], session, 5);
        timeOut(move().blockedBy![0]);
        if (machine.at("/data/0").childCount === 0) assert(move().results[0]![0]!.ok);
        assert.equal(blockersOf(commandOf(tree)), undefined);
      });
    }

    it("by being created and moved into its tree in one request", () => {
      timeOut(blockersOf(chmod(tree)));
      const create = createCommand(rootInodeId, "new", { ...open, ...own, leaseDirectory: true });
      send([create, rename("new", "new", inside)], session, 5);
      assert.equal(blockersOf(chmod(tree)), undefined);
    });

    it("by causing many other conflicts, whose bans are removed later", () => {
      const [others, second] = [makeTree("other", 2100), machine.openSession()];
      acquire(others, second, 5);
      timeOut(blockersOf(chmod(tree)));
      for (const batch of batchesOf(others, 100))
        send(
          batch.map((parent) => createCommand(parent, "x", own)),
          session,
          5,
        );
      acquire([inside], session, 5);
      assert.equal(blockersOf(chmod(tree)), undefined);

      machine.clusterTimeMs += contendedMs;
      for (let i = 0; i < 25; i++) blockersOf(createCommand(others[0]!, "x"));
      assert.equal(machine.state.entries("ban/").length, 1);
    });

    it("by ending the ban with a request for the same tree", () => {
      const job = { what: "load", pattern: undefined, bytesPerSecond: undefined } as const;
      const start = (inode: InodeId): Command => ({ kind: "startDataJob", inode, job });
      acquire(makeTree("other", 1), machine.openSession());
      timeOut(blockersOf(start(tree)));
      assert(send([start(tree)], session, 5).results[0]![0]!.ok);
      send([lease(inside, "exclusive")], session, 5);
      assert.equal(holdingsOf(machine.state, session).exclusive, 0);
    });
  });

  it("are exclusive for an ordinary user only up to a limit", () => {
    const [first, ...inodes] = makeTree("data", 3);
    const session = machine.openSession();
    acquire([first!], session, 5);
    const held = { ...holdingsOfUser(machine.state, 5), exclusive: maxExclusivePerUser - 1 };
    machine.state.write(userHoldings, userHoldingsKey(5), held);
    send([{ kind: "acquireDirectories", inodes, mode: "exclusive" }], session, 5);
    const { all, exclusive } = holdingsOf(machine.state, session);
    assert.deepEqual([all, exclusive], [3, 1]);
  });

  it("leave a share for other users and for trusted mounts", () => {
    const holders = (count: number, uid?: number) => {
      const sessions = Array.from({ length: count }, () => machine.openSession());
      for (const session of sessions) acquire([rootInodeId], session, uid);
      return sessions.filter((session) => holdingsOf(machine.state, session).all > 0).length;
    };
    assert.deepEqual([holders(2100, 5), holders(10, 6), holders(10)], [2048, 10, 10]);
  });

  it("are all recalled, in rounds, when their tree gets another sync interval", () => {
    const directories = makeTree("data", 2500);
    const { inode } = machine.mkdir("/synced");
    machine.done({ kind: "setPathPolicy", inode, policy: { ...noPolicy, syncIntervalMs: 0 } });
    const sessions = [machine.openSession(), machine.openSession()];
    for (const session of sessions) acquire(directories, session);
    const move = () => machine.apply(requestOf([rename("data", "data", inode)])).blockedBy![0];
    for (const recalls of batchesOf(move()!, maxLeaseBatch))
      machine.done({ kind: "revokeDirectories", recalls });
    assert.equal(move(), undefined);
    const left = 5000 - maxRecallsPerEntry;
    assert.deepEqual(
      { ...leaseSummaryOf(machine.state) },
      { count: left, sessions: 2, recalled: left },
    );
    checkInvariants(machine.state);
  });

  it("delay the end of a session during a backlog only if it has some left to recall", () => {
    const [recalled, late] = [machine.openSession(), machine.openSession()];
    const close = (session: SessionId) => machine.done({ kind: "closeSession", session }).hasMore;
    for (const session of [recalled, late]) acquire([rootInodeId], session);
    const recalls = leasesHeldBy(machine.state, recalled).map((each) => recallOf(each, false));
    machine.done({ kind: "recallDirectories", recalls, isContended: false });
    // Only the count makes a backlog, and granting that many leases takes seconds.
    const summary = { count: 40_002, sessions: 12, recalled: 40_001 };
    machine.state.write(leaseSummary, leaseSummaryKey, summary);
    assert.deepEqual([close(recalled), close(late)], [false, true]);
  });

  it("are found in a subtree after any grants, releases, moves and removals", async () => {
    const place = fc.nat(11);
    const step = fc.tuple(fc.constantFrom("lease", "lease", "move", "end", "remove"), place, place);
    const check = (steps: (readonly [string, number, number])[]) => {
      start();
      const ids = [...makeTree("top", 11), rootInodeId];
      const session = machine.openSession();
      for (const [kind, a, b] of steps) {
        const [id, link] = [ids[a]!, machine.inode(ids[a]!)?.link];
        const mode = b % 2 === 0 ? "shared" : "exclusive";
        const leases = leasesHeldBy(machine.state, session).filter((each) => each.directory === id);
        if (kind === "lease")
          send([{ kind: "acquireDirectories", inodes: [id], mode }], session, b % 3);
        else if (kind === "end") {
          const released = leases.map((each) => recallOf(each, mode === "shared"));
          send([{ kind: "releaseDirectories", leases: released }], session);
        } else if (link !== undefined && kind === "move") {
          const moved = { ...rename(link.name, link.name, ids[b]), sourceParent: link.parent };
          send([moved], session);
        } else if (link !== undefined) send([{ kind: "rmdir", ...link }], session);
      }
      checkInvariants(machine.state);
      const held = leasesHeldBy(machine.state, session);
      for (const directory of ids) {
        for (const against of leaseClasses) {
          const found = recallsFor(
            machine.state,
            [{ directory, isTree: true, against }],
            undefined,
          );
          const expected = held.filter(
            (each) =>
              isInClass(each, against) && isInSubtree(machine.state, each.directory, directory),
          );
          const [actual, wanted] = [found, expected].map((all) =>
            all.map((each) => each.directory),
          );
          assert.deepEqual(new Set(actual), new Set(wanted));
          if (against === "untrusted")
            assert.equal(marksOn(machine.state, directory).length > 0, wanted!.length > 0);
        }
      }
      machine.done({ kind: "endDirectoryLeases", session });
      assert.deepEqual(machine.state.entries("dir"), []);
    };
    await fc.assert(fc.property(fc.array(step, { minLength: 10, maxLength: 40 }), check), {
      numRuns: 40,
    });
  });
});
