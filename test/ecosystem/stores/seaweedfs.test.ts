import assert from "node:assert/strict";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { put, readWhole } from "../../contract/ufs.ts";
import { startSeaweedFs } from "../../support/servers/seaweedfs.ts";
import { describeContract } from "./support/contract.ts";
import { s3Store } from "./support/s3-store.ts";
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

  it("moves a directory's mode to a target that files have reached first", async () => {
    const ufs = await openUfs({ ...(await store().createBucket()).target(), readOnly: false });
    await ufs.mkdir("d", { mode: 0o700 });
    await put(ufs, "e/f", "x");
    await ufs.rename("d", "e", { of: "directory" });
    assert.equal((await ufs.stat("e"))?.mode, 0o700);
    await ufs.close();
  });

  describeContract(store, { encodedNames: /\\/ });
  // The server's cleanup of empty folders also deletes a file of that name; see docs/limits.md.
  describeScenario(store, { ...fullSizes, nameReuseDelayMs: 30_000 });
});
