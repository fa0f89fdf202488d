import assert from "node:assert/strict";
import {
  listenForRestarts,
  type RestartOutcome,
  requestRestart,
} from "../../../src/lib/os/mount-control.ts";

describe("a request to restart a mount", () => {
  it("returns even if the supervisor never answers", async () => {
    const mount = {
      device: `test:${process.pid}`,
      user: process.getuid!(),
      mountPoint: "/m",
      type: "fuse.weir",
      source: "weir",
    };
    const { promise, resolve } = Promise.withResolvers<RestartOutcome>();
    const server = await listenForRestarts(mount.device, () => promise);
    const outcome = await requestRestart(mount, undefined, 50);
    resolve({ pid: 1 });
    server.close();
    assert.match(JSON.stringify(outcome), /has not answered within 50 ms/);
  });
});
