/** Optional requests, whose refusal must not fail a call, and the errors of the other requests. */
import assert from "node:assert/strict";
import { openUfs } from "../../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../../src/ufs/types.ts";
import { chunksOf, put, readWhole, removeTree } from "../../../contract/ufs.ts";
import { S3Tap, type TappedRequest } from "../../../support/servers/s3-tap.ts";
import type { TestBucket, TestStore } from "./store.ts";

/** Recognizes each kind of optional request, by its name. */
export type Probes = Readonly<Record<string, (request: TappedRequest) => boolean>>;

const refusals = [
  { status: 400, code: "InvalidRequest", reported: "UfsRejected" },
  { status: 403, code: "AccessDenied", reported: "PermissionDenied" },
  { status: 405, code: "MethodNotAllowed", reported: "NotSupported" },
  { status: 501, code: "NotImplemented", reported: "NotSupported" },
];

const prefixOf = ({ query }: TappedRequest) => new URLSearchParams(query).get("prefix") ?? "";

export const objectStoreProbes: Probes = {
  "a lookup by listing": (request) => prefixOf(request).endsWith("d/a-1"),
  "a rename's checkpoint": ({ path }) => path.includes("-renames/"),
};

export const s3Probes: Probes = {
  ...objectStoreProbes,
  "a directory without a name": (request) => prefixOf(request).endsWith("//"),
  "a directory on a later page": (request) => prefixOf(request).endsWith("d/a/"),
  "tags and ACLs": ({ query }) => /[?&](tagging|acl)\b/.test(query),
  "a test of conditions": ({ path }) => /\.weir-tmp-[0-9a-f]{16}$/.test(path),
  "a batch delete": ({ query }) => /[?&]delete\b/.test(query),
  "a listing of notes": (request) =>
    /-former\/.*start-after=./.test(prefixOf(request) + request.query),
  "the record of an upload": ({ path, query }) => /-uploads(\/|%2F)/.test(path + query),
  "a multipart write test": ({ path, method }) => path.endsWith("-probe") && method === "POST",
};

/** Makes every kind of call on an empty UFS, and leaves it empty. */
export async function exercise(ufs: UnderFileSystem): Promise<void> {
  await ufs.checkWritable!();
  await ufs.mkdir("d", { mode: 0o750, uid: 7007 });
  for (const name of ["#1", "#2", "a-1", "a-2", "a-3", "a/f"]) await put(ufs, `d/${name}`, name);
  const names: string[] = [];
  for (let after: string | undefined, last = false; !last;) {
    const page = await ufs.list("d", { after, limit: 1 });
    names.push(...page.entries.map(({ name }) => name));
    ({ after, last } = page);
  }
  assert.deepEqual(names, ["#1", "#2", "a", "a-1", "a-2", "a-3"]);
  assert.equal((await ufs.stat("d/a-1", "unknown"))?.size, 3);
  assert.equal(await ufs.stat("d/none"), undefined);
  const clientProperties = { headers: undefined, tags: { color: "red" } };
  await ufs.write("d/tagged", chunksOf("x"), { size: 1, expected: null, clientProperties });
  await ufs.setAttributes("d/a-1", { mode: 0o600 });
  await ufs.rename("d/a-1", "d/a-2", { of: "file" });
  await ufs.rename("d", "e", { of: "directory" });
  assert.equal(String(await readWhole(ufs, "e/a-2")), "a-1");
  const size = 16 * 1024 ** 2 + 1;
  await ufs.write("e/a-3", chunksOf(Buffer.alloc(size)), { size, contentId: "zeros" });
  await removeTree(ufs, "e");
  assert.deepEqual((await ufs.list("", { limit: 9 })).entries, []);
}

export function describeRefusals(store: () => TestStore, probes: Probes): void {
  describe("refused requests", function () {
    this.timeout(180_000);
    let bucket: TestBucket;
    let tap: S3Tap;
    let ufs: UnderFileSystem;
    before(async () => {
      bucket = await store().createBucket();
      tap = await S3Tap.start(bucket.origin);
    });
    after(() => tap.close());
    beforeEach(async () => {
      ufs = await openUfs({ ...bucket.target(tap.endpoint), readOnly: false });
    });
    afterEach(() => ufs.close());

    for (const { reported, ...refusal } of refusals) {
      it(`fail no call if they are optional (${refusal.status})`, async () => {
        const unsent = new Set(Object.keys(probes));
        tap.beforeCall = async (request) => {
          const name = Object.keys(probes).find((each) => probes[each]!(request));
          if (name !== undefined) unsent.delete(name);
          return name === undefined || refusal;
        };
        await exercise(ufs);
        assert.deepEqual([...unsent], []);
      });

      it(`are otherwise reported as ${reported} (${refusal.status})`, async () => {
        tap.beforeCall = async () => refusal;
        await assert.rejects(ufs.list("", { limit: 1 }), { code: reported });
        await assert.rejects(ufs.stat("f", "file"), { code: reported });
        await assert.rejects(readWhole(ufs, "f"), { code: reported });
        await assert.rejects(put(ufs, "f", "x"), { code: reported });
      });
    }
  });
}
