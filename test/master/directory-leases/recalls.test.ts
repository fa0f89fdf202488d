import assert from "node:assert/strict";
import { WeirError } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { RecallTimers } from "../../../src/master/directory-leases/recall-timers.ts";
import { LeaseRecalls } from "../../../src/master/directory-leases/recalls.ts";
import type { LeaseRecall } from "../../../src/rpc/protocol/directory-leases.ts";
import { notLeader } from "../../../src/rpc/tcp/wire.ts";
import { MemoryMetastore } from "../../support/fakes/memory-metastore.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("a recall on behalf of a read", () => {
  it("redirects the reader if leadership ends before the recall is committed", async () => {
    const term = new AbortController();
    const reader = new MemoryMetastore();
    const clock = new ManualClock();
    const recalls = new LeaseRecalls(
      {
        reader,
        clock,
        logger: silentLogger,
        leaderTerm: { term: 1, sinceMs: 0, signal: term.signal },
        propose: () => {
          term.abort(notLeader(undefined));
          return Promise.reject(new WeirError("DeadlineExceeded", "Timed out"));
        },
      },
      new RecallTimers(reader, clock),
    );
    const recall = { session: 1, directory: 2, id: 3, keepsShared: true } as LeaseRecall;
    await assert.rejects(recalls.recall([recall], true), { code: "NotLeader" });
  });
});
