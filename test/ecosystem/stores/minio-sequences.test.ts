/**
 * Lists and checks the requests that each write-back operation sends for a small file.
 *
 * "stat k" asks whether k is an object or a prefix. "history k" asks whether an unexpected object
 * is Weir's own copy of the base version. "old" keeps a file's previous object during an upload
 * that reads from it. MinIO ignores conditions on a copy's target, so a HEAD precedes each COPY.
 */
import assert from "node:assert/strict";
import type { ObjectVersion } from "../../../src/rpc/protocol/conflicts.ts";
import type { UfsAction } from "../../../src/rpc/protocol/worker/ufs-actions.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { chunksOf } from "../../contract/ufs.ts";
import { startMinio } from "../../support/servers/minio.ts";
import { S3Tap, type TappedRequest } from "../../support/servers/s3-tap.ts";
import { baseOf, chmod, performOn, rename, rights, upload } from "./support/requests.ts";
import { s3Store } from "./support/s3-store.ts";
import { type TestBucket, useStore } from "./support/store.ts";

/** The base versions of the objects `a` and `b`, which each case starts with. `c` does not exist. */
type Stored = Record<"a" | "b", ObjectVersion>;

const actions = {
  create: () => upload("c"),
  overwrite: ({ a }) => upload("a", a),
  chmod: ({ a }) => chmod("a", a),
  delete: ({ a }) => ({ kind: "delete", of: "file", path: "a", base: baseOf(a) }),
  mkdir: () => ({ kind: "mkdir", path: "c", rights }),
  rename: ({ a }) => rename("a", "c", a),
  "replacing rename": ({ a, b }) => rename("a", "b", a, b),
} satisfies Record<string, (stored: Stored) => UfsAction>;

/** An operation, the key that another program has written before it, its requests and its outcome. */
const cases: readonly (readonly [keyof typeof actions, string, string, string])[] = [
  ["create", "", "PUT c", "done"],
  ["create", "c", "PUT c, HEAD c, stat c", "occupied"],
  ["overwrite", "", "HEAD a, PUT a", "done"],
  ["overwrite", "a", "HEAD a, stat a, history a", "occupied"],
  ["chmod", "", "HEAD a, COPY a", "done"],
  ["chmod", "a", "HEAD a, history a, history a", "skipped"],
  ["delete", "", "HEAD a, DELETE a, HEAD old, HEAD former/a", "done"],
  ["delete", "a", "HEAD a, HEAD former/a", "skipped"],
  ["mkdir", "", "PUT c/", "done"],
  ["mkdir", "c/f", "PUT c/", "done"],
  ["rename", "", "HEAD a, HEAD c, COPY c, HEAD a, DELETE a", "done"],
  ["rename", "a", "HEAD a, history a, stat c", "skipped"],
  ["rename", "c", "HEAD a, HEAD c, stat a, stat c, history c", "occupied"],
  ["replacing rename", "", "HEAD a, HEAD b, HEAD b, COPY b, HEAD a, DELETE a", "done"],
  ["replacing rename", "a", "HEAD a, history a, stat b, history b", "skipped"],
  ["replacing rename", "b", "HEAD a, HEAD b, stat a, stat b, history b, history b", "occupied"],
];

function expand(requests: string): string[] {
  return requests
    .replaceAll(/stat (\w)/g, "HEAD $1, LIST $1/")
    .replaceAll(/history (\w)/g, "HEAD $1, HEAD former/$1")
    .split(", ");
}

function shown({ method, path, query, copiedFrom }: TappedRequest): string {
  const prefix = new URLSearchParams(query).get("prefix");
  if (prefix !== null) return `LIST ${prefix}`;
  const key = path.replace(/^\/[^/]+\/(\.weir-tmp-)?/, "").replace(/^old-.*/, "old");
  return `${copiedFrom === undefined ? method : "COPY"} ${key}`;
}

describe("The requests of write-back to MinIO", function () {
  this.timeout(60_000);
  const store = useStore(async () => s3Store(await startMinio()));
  let bucket: TestBucket;
  let tap: S3Tap;
  let ufs: UnderFileSystem;
  beforeEach(async () => {
    bucket = await store().createBucket();
    tap = await S3Tap.start(bucket.origin);
    ufs = await openUfs({ ...bucket.target(tap.endpoint), readOnly: false });
  });
  afterEach(() => Promise.all([ufs.close(), tap.close()]));

  /** Stores an object, as if long ago, so that no later one can have the same second. */
  async function put(path: string): Promise<ObjectVersion> {
    const mtime = { sec: 1, nsec: 1 };
    const attributes = { ...rights, mtime };
    const fingerprint = await ufs.write(path, chunksOf(path), { size: 1, attributes });
    return { fingerprint, size: 1, mtime, writtenSec: 1 };
  }

  for (const [name, outside, requests, expected] of cases) {
    it(`${name}${outside && ` after an outside write to ${outside}`}: ${requests}`, async () => {
      // These run the probes of uploads and copies.
      await performOn(ufs, rename("p", "q", (await performOn(ufs, upload("p"))).stored));
      const stored = { a: await put("a"), b: await put("b") };
      if (outside !== "") await bucket.put(outside, "theirs");
      tap.requests.length = 0;
      const { obstacle, skipped } = await performOn(ufs, actions[name](stored));
      // Some requests are concurrent. Those about the bucket itself are sent only now and then.
      const sent = tap.requests.filter(({ query }) => !/-uploads|versioning/.test(query));
      assert.deepEqual(sent.map(shown).sort(), expand(requests).sort());
      assert.equal(obstacle?.reason ?? (skipped ? "skipped" : "done"), expected);
    });
  }
});
