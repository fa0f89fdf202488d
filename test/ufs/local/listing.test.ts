import assert from "node:assert/strict";
import { mkdtemp, rm, unlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type Anchor, openAnchor } from "../../../src/ufs/local/anchor.ts";
import { LocalListing } from "../../../src/ufs/local/listing.ts";

const windowLength = 1000;
const count = 4500;
const nameOf = (place: number) => `f${String(place).padStart(5, "0")}`;
const all = Array.from({ length: count }, (_, place) => nameOf(place));

describe("the names of a large local directory", () => {
  let directory: string;
  let anchor: Anchor;
  let progress: number;
  let laterMs: number;
  let listing: LocalListing;

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-listing-"));
    // Create the files in unsorted order.
    for (let i = 0; i < count; i++) {
      await writeFile(join(directory, nameOf((i * 1009) % count)), "");
    }
    anchor = await openAnchor(directory, "", "Cannot list");
    progress = 0;
    laterMs = 10_000;
    listing = new LocalListing({ windowLength, nowMs: () => Date.now() + laterMs });
  });
  afterEach(async () => {
    await anchor.close();
    await rm(directory, { recursive: true });
  });

  const next = (after: string, limit = 100) => {
    const onProgress = () => progress++;
    return listing.next("", anchor, { after, limit, onProgress, operation: "Cannot list" });
  };
  const listed = async (
    betweenPages: (seen: number) => Promise<void> = () => Promise.resolve(),
  ) => {
    const seen: string[] = [];
    for (;;) {
      const { names, last } = await next(seen.at(-1) ?? "");
      seen.push(...names);
      if (last) return seen;
      await betweenPages(seen.length);
    }
  };
  /** Progress callbacks per directory scan. */
  const once = Math.floor(count / 1024);

  it("are sorted, with one scan per window rather than per page [slow]", async () => {
    assert.deepEqual(await listed(), all);
    assert.equal(progress, once * Math.ceil(count / windowLength));
  });

  it("reflect changes between pages [slow]", async () => {
    const seen = await listed(async (length) => {
      if (length === 300) await writeFile(join(directory, `${nameOf(350)}-new`), "");
      if (length === 400) await unlink(join(directory, nameOf(450)));
    });
    const wanted = [...all, `${nameOf(350)}-new`].filter((name) => name !== nameOf(450)).sort();
    assert.deepEqual(seen, wanted);
  });

  it("are rescanned when timestamp granularity could hide a change [slow]", async () => {
    laterMs = 0;
    await next("");
    await next(nameOf(99));
    assert.equal(progress, once * 2);
  });

  it("serve two readers at different positions without a scan per page [slow]", async () => {
    await next(nameOf(0), 1);
    await next(nameOf(2000), 1);
    for (let i = 0; i < 20; i++) {
      await next(nameOf(i), 1);
      await next(nameOf(2000 + i), 1);
    }
    assert.equal(progress, once * 2);
  });
});
