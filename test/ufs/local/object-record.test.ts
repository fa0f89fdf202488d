import assert from "node:assert/strict";
import { chmodSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { WeirError } from "../../../src/lib/errors.ts";
import { getXattr, setXattr } from "../../../src/ufs/local/xattr-calls.ts";
import { fromPortable } from "../../../src/ufs/object-store/properties.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { readOnlyView } from "../../../src/ufs/read-only.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { put } from "../../contract/ufs.ts";

const attribute = "user.weir.object";
const shared = { grants: { GrantRead: 'id="ann"' }, nativeAcl: "READER:user-ann" };
const none = { grants: undefined, nativeAcl: "" };

describe("An object's ACL on a local file", () => {
  let directory: string;
  let ufs: UnderFileSystem;

  const open = (hiddenKey = () => Promise.resolve("key"), root = directory) =>
    openUfs({ uri: `file://${root}`, readOnly: false, options: {}, hiddenKey });
  const host = (name: string) => Buffer.from(join(directory, name));
  const recordOf = async (name: string) => (await getXattr(host(name), attribute))!.toString();
  const plant = (name: string, record: string) =>
    setXattr(host(name), attribute, Buffer.from(record));
  async function aclOf(name: string, within = ufs) {
    const { grants, nativeAcl } = (await within.propertiesOf!(name))!;
    return { grants, nativeAcl };
  }

  beforeEach(async () => {
    directory = mkdtempSync(join(tmpdir(), "weir-object-record-"));
    ufs = await open();
    await ufs.write("f", Readable.from([]), { size: 0, properties: shared });
    await put(ufs, "other", "secret");
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  it("survives edits and renames, for every worker", async () => {
    await put(ufs, "f", "new");
    await ufs.rename("f", "g", { of: "file" });
    assert.deepEqual(await aclOf("g", await open()), shared);
  });

  it("cannot be planted, even if Weir then rewrites the file", async () => {
    await plant("other", JSON.stringify(shared));
    assert.deepEqual(await aclOf("other"), none);
    await put(ufs, "other", "new");
    assert.deepEqual(await aclOf("other"), none);
  });

  it("cannot be edited", async () => {
    const record = await recordOf("f");
    for (const part of ["ann", "user-ann"]) {
      await plant("f", record.replace(part, "eve"));
      assert.deepEqual(await aclOf("f"), none);
    }
  });

  it("cannot be exchanged for the bucket's default unless the file is public", async () => {
    await plant("f", "{}");
    for (const mode of [0o620, 0o642, 0o600]) {
      chmodSync(host("f"), mode);
      assert.deepEqual(await aclOf("f"), none);
    }
    chmodSync(host("other"), 0o664);
    assert.equal((await aclOf("other")).nativeAcl, undefined);
  });

  it("cannot be copied from another file or cluster", async () => {
    await plant("other", await recordOf("f"));
    assert.deepEqual(await aclOf("other"), none);
    assert.deepEqual(await aclOf("f", await open(() => Promise.resolve("another"))), none);
  });

  it("is not dropped while the key is unavailable", async () => {
    const starting = await open(() => Promise.reject(new WeirError("Unavailable", "no key")));
    await assert.rejects(put(starting, "f", "new"), { code: "Unavailable" });
    assert.deepEqual(await aclOf("f"), shared);
  });

  it("does not pass from a read-only layer to the edited copy", async () => {
    const upper = await open(undefined, mkdtempSync(join(directory, "upper-")));
    const layers = [
      { name: "a", ufs: upper },
      { name: "b", ufs: readOnlyView(ufs) },
    ];
    await put(new UnionFileSystem({ uri: "union", layers, writeLayer: "a" }), "f", "new");
    assert.deepEqual(await aclOf("f", upper), none);
  });

  it("cannot be bypassed with the metadata that holds an object's owner and mode", async () => {
    const metadata = { "weir-uid": "0", "Weir-Mode": "777", team: "blue" };
    await plant("other", JSON.stringify({ metadata }));
    assert.deepEqual(fromPortable((await ufs.propertiesOf!("other"))!).Metadata, { team: "blue" });
  });
});
