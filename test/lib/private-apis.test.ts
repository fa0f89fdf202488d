/**
 * Fails if a private or unstable API that Weir uses disappears.
 *
 * Weir uses one only if no public API does the job, or if that costs over 10 % end to end. A
 * fallback that weakens a guarantee must be reported as a problem in `weir status`. These are all
 * uses, below src/, with their tests. Run those before upgrading Node, Python or a package.
 *
 * Tested here:
 * - fuse/kernel/device.ts: `process.binding("pipe_wrap")`, to poll /dev/fuse. Without it mounting
 *   fails, or with `locks=mount` falls back to libfuse (integration/fuse/fallback.test.ts).
 * - lib/os/gc-tuning.ts and scripts/launcher.js: V8 flags. V8 warns of an unknown one, and goes on.
 * - lib/os/onread.ts: the fields behind `onread`. The fallback, `data` events, costs remote reads
 *   about a third more CPU.
 * - fuse/libfuse/native.ts: `_handlers`, three `_op_` methods and the layout of a native request
 *   (also fuse/transports.test.ts). With another layout, `utimens` sets mtime to atime.
 *
 * Tested elsewhere. Only the first has a fallback:
 * - gateway/send-in-place.ts: a socket's `_handle.fd` (gateway/send-range.test.ts).
 * - ufs/transfers/agents.ts: emitting a socket's `data` events for the HTTP client, which halves a
 *   download's CPU time (ufs/transfers/bulk-client.test.ts).
 * - gateway/http-server.ts and pool/active-connections.ts: emitting `listening`, and setting
 *   `shouldKeepAlive`, which unlike a header survives the change to an error response
 *   (gateway/pool/active-connections.test.ts).
 * - lib/proxy/agents.ts, ufs/gcs/credentials.ts and ufs/s3/connections.ts: an agent's `addRequest`,
 *   gaxios's prototype and the AWS option `clientConfig`, so that every request follows Weir's
 *   proxy rules (lib/proxy/clients.test.ts, ufs/object-store/clock.test.ts).
 * - blocks/nats-connection/transport.ts: the library's `Transport`, `setTransportFactory` and
 *   `NatsConnectionImpl` (blocks/nats-connection/, blocks/flow-control/windows.test.ts).
 * - ufs/s3/client.ts: replacing `config.region`, or each request to another region would be sent
 *   twice (ufs/s3/faults.test.ts).
 * - ufs/s3/credentials.ts: `ignoreCache` and `memoized` (ufs/s3/configurations.test.ts and
 *   roles.test.ts).
 * - The Python client's writing.py: the instruction `WITH_EXCEPT_START` (its test_filesystem.py).
 */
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
