/** Checks sessions, write leases, recalls and holds against a reference model. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import {
  type InodeId,
  type Position,
  rootInodeId,
  type SessionId,
  type WriteId,
} from "../../../../src/lib/ids.ts";
import { inodeOf } from "../../../../src/master/state/core/queries.ts";
import { followsModel } from "../../../support/follows-model.ts";
import { Driver } from "../history/driver.ts";

interface File {
  readonly inode: InodeId;
  readonly name: string;
  hasName: boolean;
  isGone: boolean;
  version: number;
  lease: { readonly client: number; isRecalled: boolean } | undefined;
  readonly holders: Set<number>;
  /** The clients that wait for the lease, in arrival order. */
  waiters: number[];
}

const client = fc.nat(2);
const file = fc.nat(2);
const step = fc.oneof(
  fc.record({
    kind: fc.constantFrom(
      ...(["lease", "lease", "releaseLease", "truncate", "retain", "release", "unlink"] as const),
    ),
    client,
    file,
  }),
  fc.record({
    kind: fc.constantFrom("fence" as const, "reap" as const, "giveUp" as const),
    client,
    file,
  }),
  fc.record({ kind: fc.constant("reconnect" as const), client, file }),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

class Model {
  readonly files: File[];

  constructor(inodes: readonly InodeId[]) {
    this.files = inodes.map((inode, i) => ({
      inode,
      name: String(i),
      hasName: true,
      isGone: false,
      version: 1,
      lease: undefined,
      holders: new Set<number>(),
      waiters: [],
    }));
  }

  /** Applies the step to the model and returns the expected result. */
  apply({ kind, client: by, file: place }: Step): string {
    const of = this.files[place]!;
    if (kind === "reap") {
      for (const each of this.files) {
        each.isGone ||= !each.hasName && each.lease === undefined && each.holders.size === 0;
      }
      return "done";
    }
    if (kind === "reconnect") {
      for (const each of this.files) {
        if (each.lease?.client === by) each.lease = undefined;
        each.holders.delete(by);
        each.waiters = each.waiters.filter((waiter) => waiter !== by);
      }
      return "done";
    }
    if (kind === "fence") {
      if (of.lease?.isRecalled === true) of.lease = undefined;
      return "done";
    }
    if (kind === "giveUp") {
      of.waiters = of.waiters.filter((waiter) => waiter !== by);
      return "done";
    }
    if (kind === "release") {
      of.holders.delete(by);
      return "done";
    }
    if (kind === "unlink") {
      if (!of.hasName) return "NotFound";
      of.hasName = false;
      of.holders.add(by);
      return "done";
    }
    if (of.isGone) return "NotFound";
    if (kind === "retain") {
      of.holders.add(by);
      return "done";
    }
    if (kind === "releaseLease") {
      if (of.lease?.client !== by) return "LeaseLost";
      of.lease = undefined;
      return "done";
    }
    if ((of.lease?.client ?? of.waiters[0] ?? by) !== by) {
      if (of.lease !== undefined) of.lease.isRecalled = true;
      if (!of.waiters.includes(by)) of.waiters.push(by);
      return "LeaseConflict";
    }
    if (of.lease === undefined) of.waiters.shift();
    if (kind === "lease") of.lease ??= { client: by, isRecalled: of.waiters.length > 0 };
    else of.version++;
    return "done";
  }
}

class Clients {
  readonly driver = new Driver();
  readonly sessions: SessionId[];
  readonly inodes: readonly InodeId[];

  constructor() {
    const { machine } = this.driver;
    this.sessions = [0, 1, 2].map(() => machine.openSession());
    this.inodes = [0, 1, 2].map((name) => machine.create(`/${String(name)}`).inode);
  }

  act({ kind, client: by, file: place }: Step): string {
    const { driver, sessions } = this;
    const { machine } = driver;
    const [session, inode] = [sessions[by]!, this.inodes[place]!];
    const node = inodeOf(machine.state, inode);
    const writeId = node?.lease?.writeId ?? (1 as WriteId);
    switch (kind) {
      case "reap": {
        const keys = machine.state.entries("garbage/").map(([key]) => key);
        return driver.answer({ kind: "reapGarbage", keys });
      }
      case "reconnect":
        sessions[by] = machine.openSession();
        return driver.answer({ kind: "closeSession", session });
      case "fence":
        return driver.answer({ kind: "fenceLease", inode, writeId });
      case "giveUp": {
        const own = node?.leaseQueue?.waiters.find((each) => each.session === session);
        // Without a wait of its own, the client tries to end another's, which must have no effect.
        const wait = (own ?? node?.leaseQueue?.waiters[0])?.wait ?? (1 as Position);
        return driver.answer({ kind: "endLeaseWait", inode, wait }, session);
      }
      case "unlink": {
        const name = String(place);
        return driver.answer({ kind, parent: rootInodeId, name, held: true }, session);
      }
      case "truncate":
        return driver.answer({ kind, inode, size: (node?.size ?? 0) + 1 }, session);
      case "retain":
        return driver.answer({ kind, inode, version: node?.version ?? 1 }, session);
      case "releaseLease":
        return driver.answer({ kind, inode, writeId }, session);
      case "lease":
      case "release":
        return driver.answer({ kind, inode }, session);
    }
  }

  /** Returns a file's actual state in the model's format. */
  shown(place: number) {
    const inode = inodeOf(this.driver.machine.state, this.inodes[place]!);
    if (inode === undefined) return undefined;
    const { nlink, version, lease, holds } = inode;
    const holder = lease && this.sessions.indexOf(lease.session);
    return [nlink === 1, version, holder, lease?.recalledAtMs !== undefined, holds];
  }
}

describe("leases and holds", () => {
  it("match a reference model as clients retry, return and leave [slow]", async () => {
    await followsModel(step, () => {
      const clients = new Clients();
      const model = new Model(clients.inodes);
      return {
        driver: clients.driver,
        apply: (step) => {
          assert.equal(clients.act(step), model.apply(step), JSON.stringify(step));
        },
        check: () => {
          for (const [place, { isGone, ...wanted }] of model.files.entries()) {
            const { hasName, version, lease, holders } = wanted;
            const isRecalled = lease?.isRecalled ?? false;
            const shown = [hasName, version, lease?.client, isRecalled, holders.size];
            assert.deepEqual(clients.shown(place), isGone ? undefined : shown);
          }
        },
      };
    });
  });
});
