import assert from "node:assert/strict";
import { freePorts } from "../../../src/cli/start/ports.ts";

describe("freePorts", () => {
  it("never returns a port twice, even if no server listens on it yet", async () => {
    const ports = [];
    for (let i = 0; i < 400; i++) ports.push(...(await freePorts(1)));
    assert.equal(new Set(ports).size, ports.length);
  });
});
