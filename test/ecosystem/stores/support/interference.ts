/** Outside writers and refused reads, on a mount whose requests pass through a proxy. */
import assert from "node:assert/strict";
import { sleep } from "../../../../src/lib/clock.ts";
import { eventually } from "../../../support/eventually.ts";
import {
  isChange,
  S3Tap,
  type TappedAnswer,
  type TappedRequest,
} from "../../../support/servers/s3-tap.ts";
import { type Site, waitMs } from "./site.ts";
import type { TestBucket, TestStore } from "./store.ts";

const denial = { status: 403, code: "AccessDenied" };
const refusals: (TappedAnswer & { name: string; error: RegExp; size?: number })[] = [
  { name: "archived", status: 403, code: "InvalidObjectState", error: /Permission denied/ },
  { name: "denied", ...denial, error: /Permission denied/ },
  { name: "denied-large", ...denial, error: /Permission denied/, size: 9 * 1024 ** 2 },
  { name: "invalid", status: 400, code: "InvalidRequest", error: /Input\/output error/ },
  { name: "disallowed", status: 405, code: "MethodNotAllowed", error: /Input\/output error/ },
  { name: "unsupported", status: 501, code: "NotImplemented", error: /Input\/output error/ },
];

function isDownload({ headers, query }: TappedRequest): boolean {
  return "range" in headers || "x-ms-range" in headers || query.includes("op=OPEN");
}

export function describeInterference(site: Site, store: () => TestStore): void {
  describe("beside other programs", () => {
    let bucket: TestBucket;
    let tap: S3Tap;
    const sh = (script: string) => site.sh(`cd mnt/shared; ${script}`);
    const stored = async (key: string) => String(await bucket.get(key));
    const passAll = () => void (tap.beforeCall = async () => true);

    before(async () => {
      bucket = await store().createBucket();
      for (const key of ["edited", "deleted", "source", "d/1", "d/2", "d/3"])
        await bucket.put(key, "base");
      await bucket.put("_SUCCESS", "");
      // In one directory, the files would be prefetched.
      for (const { name, size = 4 } of refusals) await bucket.put(`${name}/f`, Buffer.alloc(size));
      tap = await S3Tap.start(bucket.origin);
      await site.mount("shared", bucket.target(tap.endpoint));
    });
    afterEach(passAll);
    after(() => tap.close());

    /** Runs a script, and lets another program write before write-back. Returns the conflicts. */
    async function collide(script: string, key: string, content = "theirs"): Promise<string[]> {
      const failures = async () => {
        const ops = await site.client.writeback.list({ onlyFailed: false });
        return new Map(ops.map(({ op, attempts }) => [op, attempts]));
      };
      tap.beforeCall = async (request) => !isChange(request) || denial;
      await sh(script);
      // An overwrite is queued at FUSE's release, which close(2) does not wait for.
      await eventually("the change to be queued", async () => (await failures()).size > 0, waitMs);
      await bucket.put(key, content);
      // An attempt that has already compared versions must end, since some stores have no conditions.
      const before = await failures();
      const hasEnded = async () => {
        const now = await failures();
        return before.size === 0 || [...before].some(([id, attempts]) => now.get(id) !== attempts);
      };
      await eventually("an attempt to end", hasEnded, waitMs);
      passAll();
      await site.writtenBack();
      assert.equal(await stored(key), content);
      return site.takeConflicts();
    }

    /** Returns the stored content of a file's conflict copy, which must be the only conflict. */
    function copyOf(name: string, conflicts: readonly string[]): Promise<string> {
      assert.match(String(conflicts), new RegExp(`^copy /shared/\\.${name}\\.conflict-\\d+$`));
      return stored(conflicts[0]!.slice("copy /shared/".length));
    }

    for (const name of ["created", "edited"]) {
      it(`keeps both versions of a file that both have ${name}`, async () => {
        const conflicts = await collide(`printf ours | cp /dev/stdin ${name}`, name);
        assert.equal(await copyOf(name, conflicts), "ours");
      });
    }

    it("does not delete a newer version", async () => {
      assert.deepEqual(await collide("rm deleted", "deleted"), ["notDeleted /shared/deleted"]);
    });

    it("does not delete a newer _SUCCESS, which has the same bytes", async () => {
      // The times of a store have whole seconds.
      await sleep(2000);
      assert.deepEqual(await collide("rm _SUCCESS", "_SUCCESS", ""), [
        "notDeleted /shared/_SUCCESS",
      ]);
    });

    it("leaves a new file in a directory that it removes", async () => {
      await collide("rm -r d", "d/new");
      const left = (await bucket.keys()).filter((key) => /^d\/./.test(key));
      assert.deepEqual(left, ["d/new"]);
    });

    it("does not rename over a new file", async () => {
      const conflicts = await collide("mv source target", "target");
      assert.equal(await copyOf("target", conflicts), "base");
      assert.deepEqual((await bucket.needlessMarkers?.()) ?? [], []);
    });

    for (const { name, error, ...refusal } of refusals) {
      it(`gives up a read that is refused with ${refusal.status} (${name})`, async () => {
        let count = 0;
        tap.beforeCall = async (request) => {
          if (!isDownload(request)) return true;
          count++;
          return refusal;
        };
        await assert.rejects(sh(`cat ${name}/f`), error);
        assert.ok(count > 0 && count <= 10, `${count} downloads`);
      });
    }

    it("reads those files once the store serves them", async () => {
      for (const { name } of refusals)
        await eventually(`${name} to be read`, () => sh(`cat ${name}/f >/dev/null`));
    });
  });
}
