import assert from "node:assert/strict";
import { type PersistProgress, untilPersisted } from "../../../src/client/write/until-persisted.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

const inode = 5 as InodeId;
const operationTimeoutMs = 30_000;

/**
 * Waits for persistence and returns the seconds taken. `tell` maps elapsed seconds to the
 * write-back state.
 */
async function wait(
  tell: (
    seconds: number,
  ) => Partial<Omit<PersistProgress, "status">> & { status?: Partial<FileStatus> },
): Promise<number> {
  const clock = new ManualClock();
  const startMs = clock.monotonicMs();
  const seconds = () => (clock.monotonicMs() - startMs) / 1000;
  const progress = async (): Promise<PersistProgress> => {
    const { status, ...rest } = tell(seconds());
    const file = { inode, nlink: 1, version: 2, size: 1, persistence: "pending", ...status };
    return {
      storedVersion: 0,
      error: undefined,
      quietMs: 0,
      ...rest,
      status: { kind: "file", ...file } as FileStatus,
    };
  };
  let isOver = false;
  const waiting = untilPersisted(inode, { clock, operationTimeoutMs, progress }).finally(() => {
    isOver = true;
  });
  waiting.catch(() => undefined);
  while (!isOver) {
    await turn();
    clock.advance(250);
  }
  await waiting;
  return seconds();
}

describe("waiting for persistence", () => {
  it("continues as long as the UFS makes progress", async () => {
    const took = await wait((seconds) => ({
      status: { persistence: seconds < 600 ? "pending" : "persisted" },
    }));
    assert(took >= 600 && took < 602, String(took));
  });

  it("fails with the UFS error if the UFS keeps failing", async () => {
    const failing = wait(() => ({ error: "the bucket is gone" }));
    await assert.rejects(failing, { code: "DeadlineExceeded", message: /after 30 s: the bucket/ });
  });

  it("times out without progress, allowing more time for a large file", async () => {
    const hanging = (size: number) =>
      wait((seconds) => ({ quietMs: seconds * 1000, status: { size } }));
    await assert.rejects(hanging(1), { code: "DeadlineExceeded", message: /after 30 s/ });
    await assert.rejects(hanging(60e6), { code: "DeadlineExceeded", message: /after 90 s/ });
  });

  it("fails immediately if the UFS has rejected the file", async () => {
    const refused = wait((seconds) => ({
      status: { persistence: seconds < 5 ? "pending" : "none" },
      error: "it is read-only",
    }));
    await assert.rejects(refused, { code: "Unavailable", message: /UFS rejected it.*read-only/ });
  });

  it("fails with the UFS's code after the first refusal", async () => {
    const refused = wait(() => ({ error: "it is denied", refusal: "PermissionDenied" }));
    await assert.rejects(refused, { code: "PermissionDenied", message: /it is denied/ });
  });

  it("succeeds if a later version is persisted or the file is deleted", async () => {
    // The current writer triggers write-back when it finishes.
    const took = await wait((seconds) => ({
      status: seconds < 1 ? {} : { persistence: "none", version: 3 },
      storedVersion: seconds < 9 ? 1 : 2,
    }));
    assert(took >= 9 && took < 10, String(took));
    assert((await wait(() => ({ status: { nlink: 0, persistence: "none" } }))) < 1);
    const gone = new WeirError("NotFound", "Cannot find inode 5");
    const progress = () => Promise.reject(gone);
    await untilPersisted(inode, { clock: new ManualClock(), operationTimeoutMs, progress });
  });
});
