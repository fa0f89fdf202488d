/** Checks mount options, access and UFS overlap against a reference model. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type InodeId, type MountId, rootInodeId } from "../../../../src/lib/ids.ts";
import { mountOf } from "../../../../src/master/state/core/queries.ts";
import { followsModel } from "../../../support/follows-model.ts";
import { Driver } from "../history/driver.ts";
import { createCommand, pageOf } from "../machine-fixture.ts";

/** The second URI is inside the first if both use the same endpoint. */
const uris = ["s3://bucket/a", "s3://bucket/a/b", "s3://other"];
const mount = fc.nat(uris.length);
const endpoint = fc.constantFrom("http://one", "http://two");
const step = fc.oneof(
  ...[1, 2, 3].map(() =>
    fc.record({
      kind: fc.constant("update" as const),
      mount,
      set: fc.record({ endpoint, secretKey: fc.constantFrom("x", "y") }, { requiredKeys: [] }),
      unset: fc.subarray(["endpoint", "secretKey", "region"]),
      readOnly: fc.option(fc.boolean(), { nil: undefined }),
      shared: fc.option(fc.boolean(), { nil: undefined }),
      overlap: fc.option(fc.boolean(), { nil: undefined }),
    }),
  ),
  fc.record({ kind: fc.constant("chmod" as const), mount, mode: fc.constantFrom(0o700, 0o755) }),
  fc.record({ kind: fc.constant("write" as const), mount }),
  fc.record({ kind: fc.constant("store" as const) }),
  fc.record({ kind: fc.constant("refused" as const) }),
  fc.record({ kind: fc.constant("remount" as const), mount, isForced: fc.boolean() }),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

interface Mounted {
  readonly id: MountId;
  readonly root: InodeId;
  readonly uri: string;
  options: Record<string, string>;
  readOnly: boolean;
  mode: number;
  /** The mode to restore when the mount is shared again. */
  sharedMode: number | undefined;
  pending: number;
}

class Model {
  readonly driver = new Driver();
  readonly mounts = uris.map((_, place) => this.#mount(place));
  #files = 0;

  apply(step: Step): void {
    const { driver, mounts } = this;
    if (step.kind === "store") {
      driver.machine.settle();
      for (const each of mounts) each.pending = 0;
      return;
    }
    if (step.kind === "refused") {
      // The leader proposes this instead of a mount whose UFS is unreadable.
      const refusal = { kind: "refuseCommand", code: "NotFound", detail: "no bucket" } as const;
      assert.equal(driver.answer(refusal), "NotFound");
      return;
    }
    const known = mounts[step.mount];
    if (step.kind === "update") {
      const { set, unset, readOnly, shared, overlap } = step;
      const command = {
        kind: "updateMount" as const,
        mount: known?.id ?? (99 as MountId),
        set,
        unset,
        readOnly,
        shared,
        overlap,
        layers: undefined,
      };
      const wanted = known === undefined ? "NotFound" : this.#update(known, step);
      assert.equal(driver.answer(command), wanted);
    } else if (step.kind === "remount") {
      this.#remount(step.mount, step.isForced);
    } else if (known !== undefined && step.kind === "chmod") {
      const { root: inode, sharedMode } = known;
      const rest = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
      const answer = driver.answer({ kind: "setAttributes", inode, mode: step.mode, ...rest });
      const lets = sharedMode !== undefined && step.mode !== 0o700;
      assert.equal(answer, known.readOnly ? "ReadOnly" : lets ? "NotPermitted" : "done");
      if (answer === "done") known.mode = step.mode;
      // A shared root's mode goes to its marker, which later changes may join.
      if (answer === "done" && sharedMode === undefined) known.pending ||= 1;
    } else if (known !== undefined) {
      const answer = driver.answer(createCommand(known.root, String(this.#files++)));
      assert.equal(answer, known.readOnly ? "ReadOnly" : "done");
      if (answer === "done") known.pending++;
    }
  }

  #mount(place: number): Mounted {
    const { machine } = this.driver;
    const [name, uri, options] = [String(place), uris[place]!, { region: "r" }];
    const made = machine.done({
      kind: "mount",
      parent: rootInodeId,
      name,
      uri,
      readOnly: true,
      options,
      overlap: true,
    });
    const { inode: root, mode } = made.status!;
    machine.done(pageOf(root, []));
    const id = made.mount!;
    return {
      id,
      root,
      uri,
      options,
      readOnly: true,
      mode,
      sharedMode: undefined,
      pending: 0,
    };
  }

  /** Unmounts, then mounts the UFS with its initial options. */
  #remount(place: number, isForced: boolean): void {
    const { driver, mounts } = this;
    const known = mounts[place];
    const queued = driver.machine.pending().map(({ id }) => id);
    const away = { kind: "unmount", parent: rootInodeId, name: String(place) } as const;
    const answer = driver.answer(isForced ? { ...away, force: queued } : away);
    const isBusy = known !== undefined && known.pending > 0 && !isForced;
    assert.equal(answer, known === undefined ? "NotFound" : isBusy ? "Busy" : "done");
    if (answer !== "done") return;
    assert.equal(mountOf(driver.machine.state, known!.id), undefined);
    mounts[place] = this.#mount(place);
  }

  #update(known: Mounted, step: Extract<Step, { kind: "update" }>): string {
    const { readOnly = known.readOnly, shared } = step;
    const options: Record<string, string> = Object.fromEntries(
      Object.entries({ ...known.options, ...step.set }).filter(
        ([key]) => !step.unset.includes(key),
      ),
    );
    if (readOnly && !known.readOnly && known.pending > 0) return "Busy";
    const isElsewhere = options["endpoint"] !== known.options["endpoint"];
    if (step.overlap !== true && (isElsewhere || (known.readOnly && !readOnly))) {
      const meets = this.mounts.some((other) => {
        const isOne = known !== other && isInBucket(known) && isInBucket(other);
        const isBeside = other.options["endpoint"] !== options["endpoint"];
        return isOne && !isBeside && !(readOnly && other.readOnly);
      });
      if (meets) return "Busy";
    }
    Object.assign(known, { options, readOnly });
    if (shared === false && known.sharedMode === undefined) {
      known.sharedMode = known.mode;
      known.mode = 0o700;
    } else if (shared === true && known.sharedMode !== undefined) {
      known.mode = known.sharedMode;
      known.sharedMode = undefined;
    }
    return "done";
  }

  check(): void {
    const { machine } = this.driver;
    for (const { id, root, options, readOnly, mode, sharedMode, pending } of this.mounts) {
      const found = mountOf(machine.state, id)!;
      assert.ok(found.pendingOps >= pending, "changes of another mount were given up");
      assert.deepEqual(
        [found.options, found.readOnly, found.sharedMode, machine.inode(root).mode],
        [options, readOnly, sharedMode, mode],
      );
    }
  }
}

function isInBucket({ uri }: Mounted): boolean {
  return uri.startsWith("s3://bucket/");
}

describe("changes of mounts", () => {
  it("match a reference model and are rejected on overlap or pending write-back [slow]", async () => {
    await followsModel(step, () => new Model());
  });
});
