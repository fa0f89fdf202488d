/** Runs the contract on a store that does everything that its documentation allows. */
import assert from "node:assert/strict";
import type { UfsUnderTest } from "../../../contract/ufs.ts";
import { type Dialect, HostileStore, type Trick } from "../../../support/hostile/hostile-store.ts";
import { S3Tap } from "../../../support/servers/s3-tap.ts";
import { describeContract } from "./contract.ts";
import type { TestStore } from "./store.ts";

const seed = Number(process.env["WEIR_TEST_SEED"] ?? 1);
const commonTricks: Trick[] = [
  "cut body",
  "empty last page",
  "empty page",
  "short page",
  "throttling",
];

interface Hostility extends Omit<UfsUnderTest, "open"> {
  readonly dialect: Dialect;
  /** The tricks that only this dialect has. */
  readonly tricks?: readonly Trick[];
}

export function describeHostile(
  store: () => TestStore,
  { dialect, tricks = [], ...traits }: Hostility,
): void {
  describe(`as a hostile store with seed ${seed}`, () => {
    let tap: S3Tap | undefined;
    const hostile = new HostileStore(dialect, seed);
    after(() => tap?.close());

    const behindTap: TestStore = {
      async createBucket() {
        const bucket = await store().createBucket();
        tap = await S3Tap.start(bucket.origin);
        hostile.attachTo(tap);
        return { ...bucket, target: () => bucket.target(tap!.endpoint) };
      },
      close: () => Promise.resolve(),
    };
    describeContract(() => behindTap, { ...traits, cutsBodies: true });

    describe("afterwards", () => {
      it("has played every trick", () => {
        assert.deepEqual(new Set(hostile.played.keys()), new Set([...commonTricks, ...tricks]));
      });
    });
  });
}
