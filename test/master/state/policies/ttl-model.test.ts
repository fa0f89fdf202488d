/**
 * Checks TTL expiry against a reference model, with files in use, policy changes and clock jumps.
 */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import type { InodeId } from "../../../../src/lib/ids.ts";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import { followsModel } from "../../../support/follows-model.ts";
import { Driver } from "../history/driver.ts";
import { createCommand } from "../machine-fixture.ts";

const day = 86_400;
/** "sub" is an empty directory. */
const names = ["a", "b", "sub"] as const;
const name = fc.constantFrom(...names);
const seconds = fc.constantFrom(20, 3600, day);

const step = fc.oneof(
  fc.record({ kind: fc.constantFrom("make" as const, "lease" as const), name }),
  fc.record({
    kind: fc.constant("say" as const),
    name: fc.constantFrom(".", ".", "a", "b"),
    ttl: fc.option(fc.record({ seconds, action: fc.constantFrom("delete", "delete", "free") }), {
      nil: undefined,
    }),
  }),
  fc.record({ kind: fc.constant("pass" as const), seconds }),
  fc.record({ kind: fc.constant("jump" as const) }),
  fc.record({ kind: fc.constant("trust" as const), accept: fc.boolean() }),
  fc.record({ kind: fc.constant("expire" as const) }),
  fc.record({ kind: fc.constant("expire" as const) }),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;
type Ttl = Extract<Step, { kind: "say" }>["ttl"];

interface Node {
  readonly inode: InodeId;
  changedAt: number;
  ttl: Ttl;
  isWritten: boolean;
}

class Model {
  readonly driver = new Driver();
  readonly above = this.driver.machine.mkdir("/d").inode;
  readonly directory = this.driver.machine.mkdir("/d/in").inode;
  readonly session = this.driver.machine.openSession(2 ** 40);
  readonly nodes = new Map<string, Node>();
  ttl: Ttl;
  /** Wall clock drift in seconds since the clock was last trusted, or undefined if it never was. */
  ahead: number | undefined;

  apply(step: Step): void {
    const { driver, nodes, directory: parent } = this;
    const { machine } = driver;
    switch (step.kind) {
      case "make": {
        const known = nodes.get(step.name);
        const fileKind = step.name === "sub" ? "directory" : "file";
        if (known === undefined) {
          const result = driver.run(createCommand(parent, step.name, { fileKind }));
          assert.ok(result.ok);
          const { inode } = result.status!;
          const changedAt = machine.wallSeconds;
          nodes.set(step.name, { inode, changedAt, ttl: undefined, isWritten: false });
        } else if (fileKind === "file") {
          const size = machine.inode(known.inode).size + 1;
          driver.answer({ kind: "truncate", inode: known.inode, size }, this.session);
          known.changedAt = machine.inode(known.inode).mtime.sec;
        }
        return;
      }
      case "lease": {
        const known = nodes.get(step.name);
        if (known === undefined || step.name === "sub") return;
        const { inode, isWritten } = known;
        const writeId = machine.inode(inode).lease?.writeId;
        if (isWritten)
          driver.answer({ kind: "releaseLease", inode, writeId: writeId! }, this.session);
        else driver.answer({ kind: "lease", inode }, this.session);
        known.isWritten = !isWritten;
        return;
      }
      case "say": {
        const target = step.name === "." ? this : nodes.get(step.name);
        if (target === undefined) return;
        const inode = step.name === "." ? this.above : nodes.get(step.name)!.inode;
        const action = step.ttl?.action === "free" ? ("free" as const) : ("delete" as const);
        const policy = { ...noPolicy, ttl: step.ttl && { ...step.ttl, action } };
        const answer =
          step.ttl === undefined
            ? driver.answer({ kind: "clearPathPolicy", inode, keys: ["ttl"] })
            : driver.answer({ kind: "setPathPolicy", inode, policy });
        assert.equal(answer, "done");
        target.ttl = step.ttl;
        return;
      }
      case "pass":
        machine.wallSeconds += step.seconds;
        machine.clusterTimeMs += step.seconds * 1000;
        return;
      case "jump":
        machine.wallSeconds += 2 * day;
        if (this.ahead !== undefined) this.ahead += 2 * day;
        return;
      case "trust": {
        const isFine = step.accept || this.ahead === undefined || this.ahead === 0;
        const answer = driver.answer({ kind: "setTtlClock", accept: step.accept });
        assert.equal(answer, isFine ? "done" : "Unavailable");
        if (isFine) this.ahead = 0;
        return;
      }
      case "expire":
        this.#expire();
    }
  }

  #expire(): void {
    const { driver, directory, nodes } = this;
    const result = driver.run({ kind: "expire", directory, names: ["none", ...names] });
    if (this.ahead !== 0) {
      assert.equal(result.ok ? "done" : result.code, "Unavailable");
      return;
    }
    const now = driver.machine.wallSeconds;
    const over = [...nodes].filter(([, { ttl, changedAt, isWritten }]) => {
      const { seconds: max, action } = ttl ?? this.ttl ?? { seconds: Infinity, action: "free" };
      return action === "delete" && changedAt + max <= now && !isWritten;
    });
    assert.equal(result.ok && result.count, over.length);
    for (const [each] of over) nodes.delete(each);
  }

  check(): void {
    const { machine } = this.driver;
    const there = names.filter((each) => machine.child(this.directory, each) !== undefined);
    assert.deepEqual(
      there,
      names.filter((each) => this.nodes.has(each)),
    );
  }
}

describe("TTLs", () => {
  it("match a reference model and expire nothing while the clock is untrusted [slow]", async () => {
    await followsModel(step, () => new Model());
  });
});
