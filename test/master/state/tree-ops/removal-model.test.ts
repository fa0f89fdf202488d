/** Checks UFS deletes against a reference set, with batched, duplicate and invalid completions. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { rootInodeId, type WritebackOpId } from "../../../../src/lib/ids.ts";
import { followsModel } from "../../../support/follows-model.ts";
import { Driver } from "../history/driver.ts";
import { createCommand, entryOf, pageOf } from "../machine-fixture.ts";

const names = ["a", "b", "c", "d", "e", "f"];
const step = fc.oneof(
  fc.record({ kind: fc.constant("unlink" as const), name: fc.constantFrom(...names) }),
  fc.record({ kind: fc.constant("mkdir" as const) }),
  /** Indexes into all write-back operations ever queued. */
  fc.record({ kind: fc.constant("tell" as const), places: fc.array(fc.nat(), { maxLength: 4 }) }),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

class Model {
  readonly driver = new Driver();
  readonly #session = this.driver.machine.openSession();
  readonly #directory = this.#mount();
  readonly #named = new Set(names);
  readonly #ever: WritebackOpId[] = [];
  /** Pending write-back operations. */
  readonly #queued = new Map<WritebackOpId, "removal" | "other">();

  #mount() {
    const { machine } = this.driver;
    const store = { uri: "file:///m", readOnly: false, options: {} };
    const { inode } = machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...store })
      .status!;
    machine.done(
      pageOf(
        inode,
        names.map((name) => entryOf(name)),
      ),
    );
    return inode;
  }

  apply(step: Step): void {
    const { driver } = this;
    const parent = this.#directory;
    if (step.kind === "unlink") {
      const unlink = { kind: "unlink", parent, name: step.name, held: false } as const;
      const isPresent = this.#named.delete(step.name);
      assert.equal(driver.answer(unlink, this.#session), isPresent ? "done" : "NotFound");
      if (isPresent) this.#queue("removal");
    } else if (step.kind === "mkdir") {
      const mkdir = createCommand(parent, `dir${this.#ever.length}`, { fileKind: "directory" });
      assert.equal(driver.answer(mkdir, this.#session), "done");
      this.#queue("other");
    } else if (this.#ever.length > 0) {
      const ops = step.places.map((place) => this.#ever[place % this.#ever.length]!);
      const ended = ops.filter((op) => this.#queued.get(op) === "removal");
      const files = ops.map((op) => ({ op, movedToUnlinkedPath: false }));
      const answer = driver.answer({ kind: "filesRemoved", files });
      assert.equal(answer, ended.length > 0 ? "done" : "NotFound");
      for (const op of ended) this.#queued.delete(op);
    }
  }

  #queue(what: "removal" | "other"): void {
    const { id } = this.driver.machine.pending().at(-1)!;
    this.#ever.push(id);
    this.#queued.set(id, what);
  }

  check(): void {
    const { machine } = this.driver;
    assert.deepEqual(
      machine.pending().map(({ id }) => id),
      [...this.#queued.keys()],
    );
    const removals = [...this.#queued.values()].filter((what) => what === "removal");
    // Each delete has a tombstone that stops listings from restoring the name.
    assert.equal(machine.state.entries("tombstone/").length, removals.length);
  }
}

describe("UFS deletes", () => {
  it("match a reference set despite batched and duplicate completions [slow]", async () => {
    await followsModel(step, () => new Model());
  });
});
