import assert from "node:assert/strict";
import type { UfsAction } from "../../../src/rpc/protocol/worker/ufs-actions.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { put, readWhole, removeTree } from "../../contract/ufs.ts";
import { eventually } from "../../support/eventually.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { startSeaweedFs } from "../../support/servers/seaweedfs.ts";
import { describeContract } from "./support/contract.ts";
import { s3Store } from "./support/s3-store.ts";
import { describeRequests, performOn, rename, upload } from "./support/requests.ts";
import { describeScenario, fullSizes } from "./support/scenario.ts";
import { useStore } from "./support/store.ts";

describe("SeaweedFS's S3 gateway [needs: fuse]", () => {
  const store = useStore(async () => s3Store(await startSeaweedFs()));

  it("lets no name lead out of a mount, even in the first request", async () => {
    const bucket = await store().createBucket();
    await bucket.put("secret", "theirs");
    const { uri, options } = bucket.target();
    const first = async <T>(call: (ufs: UnderFileSystem) => Promise<T>) => {
      const ufs = await openUfs({ uri: `${uri}/team`, options, readOnly: false });
      return call(ufs).finally(() => ufs.close());
    };
    await assert.rejects(
      first((ufs) => readWhole(ufs, "..\\secret")),
      { code: "NotFound" },
    );
    await first((ufs) => put(ufs, "..\\secret", "ours"));
    for (const path of ["%S3%%2E%2E/secret", "%S3%..\\secret"]) {
      await assert.rejects(
        first((ufs) => readWhole(ufs, path)),
        { code: "InvalidArgument" },
      );
      await assert.rejects(
        first((ufs) => put(ufs, path, "ours")),
        { code: "InvalidArgument" },
      );
    }
    assert.equal(String(await bucket.get("secret")), "theirs");
  });

  it("declines to list a tree, so that its directories are listed singly", async () => {
    const ufs = await openUfs({ ...(await store().createBucket()).target(), readOnly: false });
    await assert.rejects(ufs.listTree!("", { directories: [], maxPages: 1 }), {
      code: "NotSupported",
    });
    await ufs.close();
  });

  it("moves a directory's mode to a target that files have reached first", async () => {
    const ufs = await openUfs({ ...(await store().createBucket()).target(), readOnly: false });
    await ufs.mkdir("d", { mode: 0o700 });
    await put(ufs, "e/f", "x");
    await ufs.rename("d", "e", { of: "directory" });
    assert.equal((await ufs.stat("e"))?.mode, 0o700);
    await ufs.close();
  });

  it("keeps files that another worker gives the names of removed directories", async () => {
    const bucket = await store().createBucket();
    const open = () => openUfs({ ...bucket.target(), readOnly: false });
    const [remover, writer, fresh] = await Promise.all([open(), open(), open()]);
    for (const path of ["written", "linked", "renamed", "tree", "tree/sub"]) {
      await writer.mkdir(path);
      await put(writer, `${path}/f`, "old");
    }
    for (const path of ["unmarked/f", "source", "witness/f"]) await put(writer, path, "x");
    for (const path of ["written", "linked", "renamed", "unmarked"])
      await removeTree(remover, path);
    await remover.rename("tree", "moved", { of: "directory" });
    await Promise.all([
      ...["written", "unmarked", "tree/sub"].map((path) => put(writer, path, "new")),
      writer.rename("source", "renamed", { of: "file" }),
      fresh.symlink("linked", "target"),
    ]);
    // The server cleans up in order, so this directory goes last.
    await remover.delete("witness/f", { of: "file" });
    const isCleaned = async () =>
      (await remover.list("", { limit: 99 })).entries.every(({ name }) => name !== "witness");
    await eventually("the cleanup of empty folders", isCleaned, 60_000, 500);
    const keys = (await bucket.keys()).filter((key) => !/^(\.|moved)/.test(key));
    assert.deepEqual(keys.sort(), ["linked", "renamed", "tree/sub", "unmarked", "written"]);
    await Promise.all([remover, writer, fresh].map((ufs) => ufs.close()));
  }).timeout(120_000);

  it("looks for no record of a name until there are removed directories", async () => {
    const bucket = await store().createBucket();
    const tap = await S3Tap.start(bucket.origin);
    const ufs = await openUfs({ ...bucket.target(tap.endpoint), readOnly: false });
    const lookups = () =>
      tap.requests.filter(({ method, path }) => method === "HEAD" && path.includes("/removed-"));
    try {
      await ufs.mkdir("d");
      await put(ufs, "f", "x");
      assert.equal(lookups().length, 0);
      await removeTree(ufs, "d");
      await ufs.mkdir("d");
      for (const path of ["f", "d/new"]) await put(ufs, path, "y");
      assert.equal(lookups().length, 1);
    } finally {
      await Promise.all([ufs.close(), tap.close()]);
    }
  });

  for (const [kind, key] of Object.entries({
    full: "d/f",
    marked: "d/",
    nested: "d/e/",
  })) {
    it(`reports a conflict of a file with an outside directory (${kind})`, async () => {
      const bucket = await store().createBucket();
      const ufs = await openUfs({ ...bucket.target(), readOnly: false });
      try {
        const { stored } = await performOn(ufs, upload("f"));
        await bucket.put(key, "");
        for (const action of [
          rename("f", "d", stored),
          rename("f", "d", stored, stored),
          upload("d"),
        ])
          assert.deepEqual((await performOn(ufs, action)).obstacle, {
            reason: "occupied",
            path: "d",
          });
        assert.equal(String(await bucket.get("f")), "ours");
      } finally {
        await ufs.close();
      }
    }).timeout(60_000);
  }

  it("gives a file the name of an outside directory that has no objects left", async () => {
    const bucket = await store().createBucket();
    const ufs = await openUfs({ ...bucket.target(), readOnly: false });
    async function takeName(name: string, action: UfsAction) {
      await bucket.put(`${name}/e/f`, "");
      await ufs.delete(`${name}/e/f`, { of: "file" });
      await performOn(ufs, action).catch(() => performOn(ufs, action));
      assert.equal(String(await bucket.get(name)), "ours");
    }
    try {
      const { stored } = await performOn(ufs, upload("f"));
      await Promise.all([takeName("a", rename("f", "a", stored)), takeName("b", upload("b"))]);
    } finally {
      await ufs.close();
    }
  }).timeout(120_000);

  describeRequests(store, { create: 3, overwrite: 5, chmod: 4, rename: 8 });
  describeContract(store, { encodedNames: /\\/ });
  describeScenario(store, fullSizes);
});
