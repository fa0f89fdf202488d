/** Tests sparse files on a UFS that does not support holes. */
import assert from "node:assert/strict";
import { hasCode, WeirError } from "../../src/lib/errors.ts";
import { maxHoleBytes, requireHolesWithinLimit } from "../../src/ufs/holes.ts";

const refuse = (why: string) => new WeirError("InvalidArgument", why);
const gibibyte = 1024 ** 3;

describe("holes written to a UFS without sparse files", () => {
  it("are allowed up to the mount's limit, above which the file is rejected unread", async () => {
    const write = (size: number, holes: number) =>
      requireHolesWithinLimit({ size, holeBytes: async () => holes }, gibibyte, "Cannot write");
    await write(1024 * gibibyte, gibibyte);
    await assert.rejects(write(1024 * gibibyte, gibibyte + 1), (error) =>
      hasCode(error, "TooLarge"),
    );
  });

  it("are not searched for in a file smaller than the limit", async () => {
    const holeBytes = () => assert.fail("the layout of a small file was gone through");
    await requireHolesWithinLimit({ size: gibibyte, holeBytes }, gibibyte, "Cannot write");
  });

  it("are limited by an option in bytes", () => {
    assert.equal(maxHoleBytes({}, refuse), 64 * gibibyte);
    assert.equal(maxHoleBytes({ maxHoleBytes: "0" }, refuse), 0);
    assert.equal(maxHoleBytes({ maxHoleBytes: "2GiB" }, refuse), 2 * gibibyte);
    assert.throws(() => maxHoleBytes({ maxHoleBytes: "1 giga" }, refuse), /expected a size/);
  });
});
