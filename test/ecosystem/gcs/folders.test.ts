import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import type { Bucket } from "@google-cloud/storage";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { put, readWhole, removeTree } from "../../contract/ufs.ts";
import { type FakeGcs, startFakeGcs } from "../../support/servers/fake-gcs.ts";
import { S3Tap, type TappedRequest } from "../../support/servers/s3-tap.ts";

const answer = (status: number, json: object = {}) => ({
  status,
  code: "",
  body: JSON.stringify(json),
});

// The emulator has no folders, so the tap keeps them.
describe("A Google Cloud Storage bucket with a hierarchical namespace", function () {
  this.timeout(600_000);
  let gcs: FakeGcs;
  let bucket: Bucket;
  let tap: S3Tap;
  let ufs: UnderFileSystem;
  let folders: Set<string>;
  let managedFolders: Set<string>;

  async function serveFolders({ method, path, query }: TappedRequest) {
    if (path.endsWith("/storageLayout"))
      return answer(200, { hierarchicalNamespace: { enabled: true } });
    const keys = (await bucket.getFiles())[0].map(({ name }) => name);
    for (const key of keys)
      for (const { index } of key.matchAll(/\//g)) folders.add(key.slice(0, index + 1));
    const [, collection, name] = /\/b\/[^/]+\/(folders|managedFolders)\/?(.*)/.exec(path) ?? [];
    if (collection === undefined) return true;
    if (method === "DELETE") {
      if ([...keys, ...folders].some((each) => each !== name && each.startsWith(name!)))
        return answer(409);
      managedFolders.delete(name!);
      return answer(folders.delete(name!) ? 204 : 404);
    }
    const { prefix = "", pageToken = "" } = Object.fromEntries(new URLSearchParams(query));
    const next = [...(collection === "folders" ? folders : managedFolders)]
      .sort()
      .find((each) => each.startsWith(prefix) && each > pageToken);
    return answer(200, next === undefined ? {} : { items: [{ name: next }], nextPageToken: next });
  }

  const shown = () => [...folders].filter((name) => !name.startsWith(".weir-tmp")).sort();

  before(async () => {
    gcs = await startFakeGcs();
  });
  after(() => gcs?.close());
  beforeEach(async () => {
    [folders, managedFolders] = [new Set(), new Set()];
    bucket = await gcs.createBucket(randomUUID());
    tap = await S3Tap.start(gcs.options.endpoint);
    tap.beforeCall = serveFolders;
    const options = { ...gcs.options, endpoint: tap.endpoint };
    ufs = await openUfs({ uri: `gs://${bucket.name}`, options, readOnly: false });
    for (const path of ["d/a/b/f", "d/c/f", "d-1/f"]) await put(ufs, path, path);
  });
  afterEach(() => Promise.all([ufs.close(), tap.close()]));

  it("keeps no folder of a renamed or removed directory", async () => {
    await ufs.rename("d", "e", { of: "directory" });
    assert.deepEqual(shown(), ["d-1/", "e/", "e/a/", "e/a/b/", "e/c/"]);
    await removeTree(ufs, "e");
    assert.deepEqual(shown(), ["d-1/"]);
    assert.equal(tap.requests.filter(({ path }) => path.endsWith("/storageLayout")).length, 1);
  });

  it("keeps a managed folder, and with it its IAM policy", async () => {
    managedFolders.add("d/a/");
    await ufs.rename("d", "e", { of: "directory" });
    assert.deepEqual([...managedFolders], ["d/a/"]);
    assert.deepEqual(shown().slice(0, 4), ["d-1/", "d/", "d/a/", "e/"]);
  });

  it("is changed by credentials that may not use folders", async () => {
    tap.beforeCall = async (request) =>
      request.path.includes("/folders") ? answer(403) : serveFolders(request);
    await ufs.rename("d", "e", { of: "directory" });
    assert.equal(String(await readWhole(ufs, "e/c/f")), "d/c/f");
  });
});
