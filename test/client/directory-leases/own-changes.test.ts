import assert from "node:assert/strict";
import * as fc from "fast-check";
import { Listings } from "../../../src/client/metadata/listings.ts";
import { type ChangeLog, OwnChanges } from "../../../src/client/directory-leases/own-changes.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import type { ClientCommand } from "../../../src/rpc/protocol/client-commands.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import { statusOfFile } from "../../fuse/status.ts";

const parent = 2 as InodeId;
const anyName = fc.constantFrom("a", "b", "c");
const anyStep = fc.record({
  kind: fc.constantFrom("unlink", "rename", "truncate"),
  name: anyName,
  targetName: anyName,
  delay: fc.constantFrom(0, 0, 0, 0, 1.5, 3.5),
});

describe("a session's own changes to a leased directory", () => {
  it("keep the listing exact, and discard it only if responses are reordered", async () => {
    const steps = fc.array(anyStep, { minLength: 8, maxLength: 12 });
    const property = fc.property(steps, fc.nat(7), fc.nat(4), (steps, listAfter, listDelay) => {
      const listings = new Listings();
      const own = new OwnChanges(listings, 100);
      const log: ChangeLog = [];
      own.logs.add(log);
      const files = new Map<string, FileStatus>();
      const responses: { at: number; deliver: () => void }[] = [];
      for (const [position, { name, targetName, delay, ...step }] of steps.entries()) {
        const kind = files.has(name) ? step.kind : "create";
        const status = statusOfFile(files.get(name)?.inode ?? 10 + position, position);
        files.delete(name);
        if (kind !== "unlink") files.set(kind === "rename" ? targetName : name, status);
        const rename = { sourceParent: parent, sourceName: name, targetParent: parent, targetName };
        const command = { kind, parent, name, inode: status.inode, ...rename } as unknown;
        responses.push({
          at: position + delay,
          deliver: () => own.onResult(command as ClientCommand, { ok: true, status }, position),
        });
        if (position !== listAfter) continue;
        const [page, readAt] = [[...files], position + 0.25];
        const deliver = () => {
          const listing = listings.begin({ ...statusOfFile(parent), kind: "directory" }, readAt);
          listing.isComplete = true;
          for (const [each, listed] of page) listings.set(listing, each, listed, readAt);
          own.replay(log, parent, readAt);
        };
        responses.push({ at: readAt + listDelay, deliver });
      }
      for (const { deliver } of responses.sort((a, b) => a.at - b.at)) deliver();

      const listing = listings.of(parent);
      if (listing === undefined) return steps.some(({ delay }) => delay > 0);
      assert.deepEqual(listing.names, [...files.keys()].sort());
      return [...files].every(
        ([name, { inode, version }]) =>
          listing.entries.get(name)!.inode === inode &&
          listings.covered(inode)?.status.version === version,
      );
    });
    await fc.assert(property, { numRuns: 3000 });
  });

  it("forget a file's attributes after a commit that was partly applied", () => {
    const listings = new Listings();
    const file = statusOfFile(10);
    listings.set(listings.begin({ ...statusOfFile(parent), kind: "directory" }, 1), "f", file, 1);
    const commit = { kind: "commit", inode: file.inode } as ClientCommand;
    new OwnChanges(listings, 100).onResult(commit, { ok: false, code: "Busy", detail: "" }, 2);
    assert.equal(listings.covered(file.inode)?.state, "unknown");
  });
});
