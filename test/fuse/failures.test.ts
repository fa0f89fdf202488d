import assert from "node:assert/strict";
import { constants } from "node:os";
import { errnoFor } from "../../src/fuse/failures.ts";
import { type ErrorCode, errnoOf, WeirError } from "../../src/lib/errors.ts";
import { silentLogger } from "../../src/lib/logger.ts";

describe("a failure on a mount", () => {
  it("never maps to an errno that programs treat as a successful close", () => {
    const { EINTR, EINPROGRESS } = constants.errno;
    for (const code of Object.keys(errnoOf) as ErrorCode[]) {
      const errno = -errnoFor(new WeirError(code, "Cannot"), "flush", silentLogger);
      assert(errno > 0 && errno !== EINTR && errno !== EINPROGRESS, code);
    }
  });
});
