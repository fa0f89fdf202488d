/** Ordinary use of a store through a FUSE mount, compared with the same commands on a local disk. */
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import pMap from "p-map";
import {
  renamesDirectory,
  temporaryPrefix,
  unlinkedDirectory,
} from "../../../../src/lib/reserved-names.ts";
import { eventually } from "../../../support/eventually.ts";
import { describeInterference } from "./interference.ts";
import { Site, waitMs } from "./site.ts";
import type { TestBucket, TestStore } from "./store.ts";

export interface Sizes {
  /** Files in the largest directory that Weir writes, renames and removes. */
  readonly writtenFiles: number;
  readonly largeFileBytes: number;
}

const mebibyte = 1024 ** 2;
/** A second part of an upload. */
export const smallSizes = { writtenFiles: 12, largeFileBytes: 17 * mebibyte };
/** Also a second page of a rename, and a second batch of deletes, at 1,000 keys each. */
export const fullSizes = { writtenFiles: 1001, largeFileBytes: 65 * mebibyte };

const concurrency = { concurrency: 8 };
/** All names are compared, but only a tenth of the contents of the largest directory. */
const isSampled = (key: string) => !/many\/f\d*[02-9]$/.test(key);
const linesOf = (text: string) => text.split("\n").filter(Boolean).sort();

export function describeScenario(store: () => TestStore, sizes: Sizes): void {
  describe("through a mount", function () {
    this.timeout(waitMs + 60_000);
    const site = new Site();
    before(() => site.start());
    after(() => site.close());

    it("lists a directory of 1,001 files that another program wrote", async () => {
      const bucket = await store().createBucket();
      const files = Array.from({ length: 1001 }, (_, i) => `part-${1000 + i}`);
      // The directory `part` is the first by name, but its keys follow those of all the files.
      const keys = [...files, "part/x", "part-1998.d/x", "z/x"].map((name) => `big/${name}`);
      await pMap(keys, (key) => bucket.put(key, key.endsWith("x") ? key : ""), concurrency);
      await site.mount("listed", bucket.target());
      const names = [...files, "part", "part-1998.d", "z"].sort();
      assert.deepEqual(linesOf(await site.sh("ls -U mnt/listed/big")), names);
      assert.equal(await site.sh("cat mnt/listed/big/part/x"), "big/part/x");
      await site.client.mounts.remove("/listed");
    });

    describe("a tree", () => describeTree(site, store, sizes));
    describeInterference(site, store);
  });
}

/** Each test continues from the previous one. */
function describeTree(site: Site, store: () => TestStore, sizes: Sizes): void {
  let bucket: TestBucket;
  before(async () => {
    bucket = await store().createBucket();
    await site.mount("m", bucket.target());
    await site.sh(`
      mkdir -p local source/{many,empty,src/lib,src.old,'a b+c%20é'}; cd source
      for i in $(seq ${sizes.writtenFiles}); do echo $i >many/f$i; done
      for f in log notes src/{a,b,lib/c,lib.c} src.old/a src-1 'a b+c%20é/x&y=z'; do echo $f >"$f"; done
      : >_SUCCESS; echo long >${"n".repeat(255)}
      head -c ${sizes.largeFileBytes + 1} /dev/urandom >large; head -c 9M large >medium`);
  });

  /** Runs a script on the disk and on the mount, and compares the store with the disk. */
  async function apply(script: string): Promise<void> {
    await site.sh(`top=$PWD; for at in local mnt/m; do cd "$top/$at"; ${script}; done`);
    await site.writtenBack();
    assert.deepEqual(await site.takeConflicts(), []);
    const files = linesOf(await site.sh("find local -type f -printf '%P\\n'"));
    const keys = (await bucket.keys()).filter((key) => !key.includes(temporaryPrefix));
    assert.deepEqual(keys.filter((key) => !key.endsWith("/")).sort(), files);
    const compare = async (key: string) => {
      const wanted = await readFile(join(site.directory, "local", key));
      assert.ok(wanted.equals(await bucket.get(key)), `${key} differs`);
    };
    await pMap(files.filter(isSampled), compare, concurrency);
  }

  it("is copied in", () => apply('cp -a "$top/source" tree'));

  it("is edited", () =>
    apply(`cd tree; echo more >>log; sed -i s/o/0/ notes; echo new >src/a; truncate -s 2 src/b
      chmod 600 medium src-1 nnn*; chmod 700 src.old
      printf edit | dd of=large bs=1 seek=${16 * mebibyte - 2} conv=notrunc status=none`));

  it("is renamed", () =>
    apply("mv tree/log tree/src/log; mv tree/src/a tree/src/b; mv tree moved"));

  it("is the same in a new mount, which has nothing cached", async () => {
    await site.client.mounts.remove("/m");
    await site.mount("m", bucket.target());
    const list = async (top: string) =>
      linesOf(
        await site.sh(
          `find ${top} -mindepth 1 -path '*/many/*' -printf '%P\\n' -o -printf '%P %y %m\\n'`,
        ),
      );
    assert.deepEqual(await list("mnt/m"), await list("local"));
    await site.sh("diff -r -x 'f*[02-9]' local mnt/m >&2");
  });

  it("has a directory replaced by a file", () => apply("cd moved; rm -r src; echo 2 >src"));

  it("has a file replaced by a directory", async () => {
    const script = "cd moved; rm notes; mkdir notes; echo 1 >notes/1";
    if (bucket.removeHidingVersions === undefined) return apply(script);
    await site.sh(`for at in local mnt/m; do (cd $at; ${script}); done`);
    const isReported = async () =>
      (await site.client.writeback.list({ onlyFailed: false })).some(({ error }) =>
        error?.includes('remove the versions of "moved/notes"'),
      );
    await eventually("the obstacle to be reported", isReported, waitMs);
    await bucket.removeHidingVersions("moved/notes");
    await apply("true");
  });

  it("is removed without a trace", async () => {
    await apply("rm -r moved");
    // Where a rename is cheap, deleted files are retained for a grace period.
    const isRetained = (key: string) => bucket.mkdir && key.startsWith(unlinkedDirectory);
    // On SeaweedFS, removed directories leave records for the sweep.
    const isRecord = (key: string) => key.startsWith(`${renamesDirectory}/removed`);
    await eventually("the store to be empty", async () => {
      const left = (await bucket.keys()).filter((key) => !isRetained(key) && !isRecord(key));
      assert.deepEqual(left, []);
      return true;
    });
    assert.deepEqual((await bucket.needlessMarkers?.()) ?? [], []);
  });
}
