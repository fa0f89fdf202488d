import assert from "node:assert/strict";
import { mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { markRequests } from "../../../src/fuse/kernel/handover.ts";
import { outHeader } from "../../../src/fuse/kernel/protocol/structures.ts";
import { collectInto, SavedState } from "../../../src/fuse/saved-state.ts";
import { HeldDevice } from "../../../src/fuse/supervisor/held-device.ts";

describe("the supervisor's FUSE device", () => {
  it("reports that the kernel rejected a resend", () => {
    const device = new HeldDevice(openSync("/dev/null", "r"));
    assert.equal(device.resendUnanswered(), false);
    device.close();
  });

  it("fails the unanswered requests of a dead process with EIO", () => {
    const entries = new Map<string, string>();
    markRequests(new SavedState([], collectInto(entries)), () => [4])(100_000);
    const directory = mkdtempSync(join(tmpdir(), "weir-device-"));
    const device = new HeldDevice(openSync(join(directory, "replies"), "w"));
    device.failUnanswered(new SavedState([...entries]));
    device.close();
    const replies = readFileSync(join(directory, "replies"));
    rmSync(directory, { recursive: true });
    const errnos = new Map<number, number>();
    for (let at = 0; at < replies.length; at += outHeader.bytes) {
      const unique = replies.readUInt32LE(at + outHeader.unique);
      errnos.set(unique, replies.readInt32LE(at + outHeader.error));
    }
    for (const unique of [4, 100_000]) assert.equal(errnos.get(unique), -5);
  });
});
