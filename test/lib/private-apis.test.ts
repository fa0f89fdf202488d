/** Fails if an API in docs/internals/private-apis.md disappears. That page names further tests. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { constants, mkdtempSync, openSync, rmSync, writeSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fromPublic, Prefix } from "@nats-io/nkeys";
import { Codec } from "@nats-io/nkeys/lib/codec.js";
import { Buffers } from "../../src/fuse/kernel/buffers.ts";
import { Device } from "../../src/fuse/kernel/device.ts";

describe("private APIs", () => {
  it("Node polls a descriptor through pipe_wrap and a socket's handle option", async () => {
    const directory = mkdtempSync(join(tmpdir(), "weir-pipe-wrap-"));
    execFileSync("mkfifo", [join(directory, "fifo")]);
    const descriptor = openSync(join(directory, "fifo"), constants.O_RDWR | constants.O_NONBLOCK);
    rmSync(directory, { recursive: true });
    const device = new Device(new Buffers(), undefined, descriptor);
    const request = await new Promise((resolve) => {
      device.listen({ onRequest: (message) => resolve(String(message)), onGone: () => undefined });
      writeSync(descriptor, "request");
    }).finally(() => device.close());
    assert.equal(request, "request");
  });

  it("V8 has the flags that tune its garbage collector", () => {
    const options = String(execFileSync(process.execPath, ["--v8-options"]));
    for (const flag of ["heap-growing-percent", "retain-maps-for-n-gc", "flush-bytecode"])
      assert.ok(options.includes(`--${flag} `), flag);
    assert.ok(options.includes("--wasm-tiering-budget "));
    assert.match(options, /default: --gc-memory-reducer-start-delay-ms=(8000|30000)\b/);
  });

  it("nkeys encodes a raw public key", () => {
    const key = Buffer.from(Codec.encode(Prefix.User, Buffer.alloc(32, 7))).toString();
    assert.match(fromPublic(key).getPublicKey(), /^U[A-Z2-7]{55}$/);
  });

  it("fuse-native has the handlers that Weir repairs [needs: fuse]", () => {
    const Fuse = createRequire(import.meta.url)("fuse-native") as new (
      mountPoint: string,
      operations: object,
    ) => Record<string, unknown> & { _handlers: unknown[] };
    const fuse = new Fuse("/nowhere", {});
    for (const name of ["_op_fgetattr", "_op_getxattr", "_op_listxattr"]) {
      assert.equal(typeof fuse[name], "function", name);
    }
    assert.equal(typeof fuse._handlers[12], "function");
  });
});
