/** What becomes of sparse files in stores that have no holes. */
import assert from "node:assert/strict";
import { hasCode, WeirError } from "../../src/lib/errors.ts";
import { maxHoleBytes, requireHolesWithinLimit } from "../../src/ufs/holes.ts";

const refuse = (why: string) => new WeirError("InvalidArgument", why);
const gibibyte = 1024 ** 3;

describe("holes of a file for a store that has none", () => {
  it("are written up to the bound of the mount, and a file with more of them is refused before it is read", async () => {
    const write = (size: number, holes: number) =>
      requireHolesWithinLimit({ size, holeBytes: async () => holes }, gibibyte, "Cannot write");
    await write(1024 * gibibyte, gibibyte);
    await assert.rejects(write(1024 * gibibyte, gibibyte + 1), (error) =>
      hasCode(error, "TooLarge"),
    );
  });

  it("are not looked for in a file that has no room for too many", async () => {
    const holeBytes = () => assert.fail("the layout of a small file was gone through");
    await requireHolesWithinLimit({ size: gibibyte, holeBytes }, gibibyte, "Cannot write");
  });

  it("are bounded by an option that is a number of bytes", () => {
    assert.equal(maxHoleBytes({}, refuse), gibibyte);
    assert.equal(maxHoleBytes({ maxHoleBytes: "0" }, refuse), 0);
    assert.throws(
      () => maxHoleBytes({ maxHoleBytes: "1GiB" }, refuse),
      /expected a number of bytes/,
    );
  });
});
