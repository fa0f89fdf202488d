/** Fails if an API in docs/internals/private-apis.md disappears. That page names further tests. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { constants, mkdtempSync, openSync, readFileSync, rmSync, writeSync } from "node:fs";
import { createRequire } from "node:module";
import { type AddressInfo, createConnection } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect, createServer } from "node:tls";
import { Device } from "../../src/fuse/kernel/device.ts";
import { setOnRead } from "../../src/lib/os/onread.ts";

describe("private APIs", () => {
  it("Node polls a descriptor through pipe_wrap and a socket's handle option", async () => {
    const directory = mkdtempSync(join(tmpdir(), "weir-pipe-wrap-"));
    execFileSync("mkfifo", [join(directory, "fifo")]);
    const descriptor = openSync(join(directory, "fifo"), constants.O_RDWR | constants.O_NONBLOCK);
    rmSync(directory, { recursive: true });
    const device = new Device(undefined, descriptor);
    const request = await new Promise((resolve) => {
      device.listen({ onRequest: (message) => resolve(String(message)), onGone: () => undefined });
      writeSync(descriptor, "request");
    }).finally(() => device.close());
    assert.equal(request, "request");
  });

  it("Node decrypts into given buffers after a socket's upgrade to TLS", async () => {
    const pem = (name: string) => readFileSync(join(import.meta.dirname, "../support/tls", name));
    const [sent, host] = [randomBytes(100_000), "127.0.0.1"];
    const files = { cert: pem("local.pem"), key: pem("local-key.pem") };
    const server = createServer(files, (peer) => peer.once("data", () => peer.end(sent)));
    await once(server.listen(0, host).unref(), "listening");
    const plain = createConnection((server.address() as AddressInfo).port, host);
    const socket = connect({ socket: plain, host, ca: pem("authority.pem") });
    await once(socket, "secureConnect");
    const received = Buffer.alloc(sent.length + 1);
    let at = 0;
    setOnRead(socket, {
      buffer: () => received.subarray(at, at + 5000),
      callback: (n) => (at += n),
    });
    socket.resume().write("start");
    await once(socket, "close");
    server.close();
    assert.ok(received.subarray(0, at).equals(sent));
  });

  it("V8 has the flags that tune its garbage collector", () => {
    const options = String(execFileSync(process.execPath, ["--v8-options"]));
    for (const flag of [
      "heap-growing-percent",
      "retain-maps-for-n-gc",
      "flush-bytecode",
      "expose-gc",
    ])
      assert.ok(options.includes(`--${flag} `), flag);
    assert.ok(options.includes("--wasm-tiering-budget "));
    assert.match(options, /default: --gc-memory-reducer-start-delay-ms=(8000|30000)\b/);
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
