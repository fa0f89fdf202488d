/** Checks byte-range locks and waiter order against a reference model. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import type { Position } from "../../../../src/lib/ids.ts";
import { locksOf } from "../../../../src/master/state/content/locks.ts";
import { followsModel } from "../../../support/follows-model.ts";
import { Driver } from "../history/driver.ts";

/** Each lock owner has its own session. */
const owners = [0, 1, 2];
const bytes = [0, 1, 2, 3];
const owner = fc.constantFrom(...owners);
const range = { owner, from: fc.nat(2), length: fc.constantFrom(1, 2) };
const step = fc.oneof(
  {
    weight: 5,
    arbitrary: fc.record({
      kind: fc.constant("lock" as const),
      ...range,
      isExclusive: fc.boolean(),
      waits: fc.boolean(),
    }),
  },
  { weight: 2, arbitrary: fc.record({ kind: fc.constant("unlock" as const), ...range }) },
  fc.record({ kind: fc.constantFrom("giveUp" as const, "close" as const), owner }),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;
type Wish = Extract<Step, { kind: "lock" }>;

class Model {
  readonly driver = new Driver();
  readonly inode = this.driver.machine.create("/file").inode;
  readonly sessions = owners.map(() => this.driver.machine.openSession());
  /** By owner and byte: whether the lock is exclusive, if there is one. */
  readonly held = owners.map(() => bytes.map((): boolean | undefined => undefined));
  waiting: (Wish & { readonly position: Position })[] = [];

  apply(of: Step): void {
    const { driver, inode, sessions, held } = this;
    const session = sessions[of.owner]!;
    if (of.kind === "lock") this.#lock(of);
    else if (of.kind === "unlock") {
      const command = { kind: "unlock", inode, ...rangeOf(of) } as const;
      assert.equal(driver.answer(command, session), "done");
      held[of.owner]!.fill(undefined, of.from, of.from + of.length);
    } else if (of.kind === "giveUp") {
      const own = this.waiting.find((each) => each.owner === of.owner);
      // Without a wait of its own, the owner tries to cancel another's, which must have no effect.
      const wait = (own ?? this.waiting[0])?.position ?? (1 as Position);
      const result = driver.run({ kind: "endLockWait", inode, wait }, session);
      assert.equal(result.ok && result.hasEnded, own === undefined);
      this.waiting = this.waiting.filter((each) => each !== own);
    } else {
      assert.equal(driver.answer({ kind: "closeSession", session }), "done");
      sessions[of.owner] = driver.machine.openSession();
      held[of.owner]!.fill(undefined);
      this.waiting = this.waiting.filter((each) => each.owner !== of.owner);
    }
    // A downgrade from exclusive to shared may unblock earlier waiters.
    for (let count = Infinity; this.waiting.length < count;) {
      count = this.waiting.length;
      const left: typeof this.waiting = [];
      for (const each of this.waiting) if (!this.#takes(each, left)) left.push(each);
      this.waiting = left;
    }
  }

  #lock(of: Wish): void {
    const { isExclusive, waits } = of;
    const result = this.driver.run(
      { kind: "lock", inode: this.inode, ...rangeOf(of), isExclusive, waits, process: 1 },
      this.sessions[of.owner],
    );
    const answer = result.ok ? (result.wait === undefined ? "taken" : "waits") : result.code;
    const otherwise = waits ? (this.#closesCircle(of) ? "Deadlock" : "waits") : "Locked";
    assert.equal(answer, this.#takes(of, waits ? this.waiting : []) ? "taken" : otherwise);
    if (result.ok && result.wait !== undefined) {
      this.waiting.push({ ...of, position: result.wait });
    }
  }

  #takes(wish: Wish, earlier: readonly Wish[]): boolean {
    const isHolder = this.held[wish.owner]!.some((has) => has !== undefined);
    const isAhead = (other: Wish) =>
      other.owner !== wish.owner &&
      (other.isExclusive || wish.isExclusive) &&
      other.from < wish.from + wish.length &&
      wish.from < other.from + other.length;
    if (!isHolder && earlier.some(isAhead)) return false;
    if (this.#inWayOf(wish).length > 0) return false;
    this.held[wish.owner]!.fill(wish.isExclusive, wish.from, wish.from + wish.length);
    return true;
  }

  #inWayOf({ owner: own, from, length, isExclusive }: Wish): number[] {
    const clashes = (has: boolean | undefined) => has !== undefined && (has || isExclusive);
    return owners.filter(
      (other) => other !== own && this.held[other]!.slice(from, from + length).some(clashes),
    );
  }

  #closesCircle(wish: Wish): boolean {
    const awaited = new Set(this.#inWayOf(wish));
    for (const other of awaited) {
      const wishes = this.waiting.filter((each) => each.owner === other);
      for (const next of wishes.flatMap((each) => this.#inWayOf(each))) awaited.add(next);
    }
    return awaited.has(wish.owner);
  }

  check(): void {
    const { held, waiting } = locksOf(this.driver.machine.state, this.inode);
    const found = this.sessions.map((session) =>
      bytes.map(
        (at) =>
          held.find((each) => each.session === session && each.from <= at && at < each.to)
            ?.isExclusive,
      ),
    );
    assert.deepEqual(found, this.held);
    assert.deepEqual(
      waiting.map(({ position }) => position),
      this.waiting.map(({ position }) => position),
    );
  }
}

function rangeOf({ from, length }: { readonly from: number; readonly length: number }) {
  return { family: "fcntl", owner: "p", from, to: from + length } as const;
}

describe("locks on a file", () => {
  it("let a waiter pass the queue once its owner is granted another range", () => {
    const model = new Model();
    const lock = (who: number, from: number, isExclusive: boolean) =>
      model.apply({ kind: "lock", owner: who, from, length: 1, isExclusive, waits: true });
    lock(0, 0, false);
    lock(2, 0, true);
    lock(0, 2, true);
    lock(1, 0, false);
    lock(1, 2, false);
    model.apply({ kind: "unlock", owner: 0, from: 2, length: 1 });
    model.check();
  });

  it("are granted, queued and rejected as in a reference model [slow]", async () => {
    await followsModel(step, () => new Model());
  });
});
