/** Tests which ETag a version of a file keeps while its object gets others. */
import assert from "node:assert/strict";
import { etagOf } from "../../../../src/gateway/s3/objects/record.ts";
import { type InodeId, rootInodeId } from "../../../../src/lib/ids.ts";
import { withUfsEtag } from "../../../../src/master/reads/xattrs.ts";
import { uploadOpOf } from "../../../../src/master/state/core/file-states.ts";
import { statusOf } from "../../../../src/master/state/core/queries.ts";
import type { UfsEntry } from "../../../../src/rpc/protocol/commands/leader-ufs.ts";
import { entryOf, Machine, pageOf } from "../machine-fixture.ts";

describe("a file's ETag", () => {
  let machine: Machine;
  let bucket: InodeId;
  beforeEach(() => {
    machine = Machine.make();
    const ufs = { uri: "s3://bucket", readOnly: false, options: {} };
    bucket = machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...ufs }).status!.inode;
  });

  const list = (fields: Partial<UfsEntry>) =>
    machine.done(
      pageOf(bucket, [{ ...entryOf("f"), ...fields }], { listedAtIndex: machine.index }),
    );
  /** Returns the ETag that the S3 API shows, and the bucket's. */
  function etags() {
    const status = withUfsEtag(machine.state, "superuser", statusOf(machine.at("/m/f")));
    return [etagOf(status, undefined), status.ufsEtag];
  }

  it("stays that of a found object through Weir's copies, until another program writes", () => {
    list({ fingerprint: "one" });
    list({ fingerprint: "two", copyOf: "one" });
    list({ fingerprint: "three", copyOf: "two" });
    assert.deepEqual(etags(), ["one", "three"]);
    list({ fingerprint: "theirs" });
    assert.deepEqual(etags(), ["theirs", "theirs"]);
  });

  it("stays that of a written version through write-back and copies", () => {
    machine.done(pageOf(bucket, []));
    machine.write("/m/f", 10, { holders: [machine.worker("w")], session: machine.openSession() });
    const [first] = etags();
    const op = uploadOpOf(machine.at("/m/f"))!;
    machine.done({ kind: "ufsDone", op, fingerprint: "one", error: undefined });
    assert.deepEqual(etags(), [first, "one"]);
    list({ fingerprint: "two", copyOf: "one", size: 10 });
    assert.deepEqual(etags(), [first, "two"]);
  });
});
