/**
 * The unit of the CPU figures. A pipe is the CPU time per GiB of both ends of one TLS stream
 * between two Node processes, with Node's defaults and no tuning. Run as a program, this file is
 * one end: the sender if it is given a port, and otherwise the receiver.
 */
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { connect, createServer } from "node:tls";
import { promisify } from "node:util";
import { startServer } from "../../test/support/servers/announcing-server.ts";
import { gib, mib } from "./workload.ts";

const tlsFile = (name: string) => join(import.meta.dirname, "../../test/support/tls", name);
/** A certificate for loopback, and its authority. */
export const certificate = { certFile: tlsFile("local.pem"), keyFile: tlsFile("local-key.pem") };
export const ca = readFileSync(tlsFile("authority.pem"));

/** A short stream costs more per byte, which would make every figure in pipes look better. */
const streamBytes = 512 * mib;

/** Returns CPU seconds per GiB, without startup, warm-up and handshake. */
export async function measurePipe(): Promise<number> {
  const args = ["--import", import.meta.resolve("tsx"), import.meta.filename];
  const receiver = await startServer([process.execPath, ...args], /^READY (\d+)\n/m);
  try {
    const sending = promisify(execFile)(process.execPath, [...args, receiver.address]);
    return Number((await sending).stdout) / (streamBytes / gib);
  } finally {
    await receiver.close();
  }
}

function cpuSeconds(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1e6;
}

/** Discards each stream, and replies with the CPU seconds that it took. */
function receive(): void {
  const [cert, key] = [readFileSync(certificate.certFile), readFileSync(certificate.keyFile)];
  const server = createServer({ cert, key, allowHalfOpen: true }, (socket) => {
    const before = cpuSeconds();
    socket.resume().on("end", () => socket.end(`${cpuSeconds() - before}`));
  });
  server.listen(0, "127.0.0.1", () => {
    process.stdout.write(`READY ${(server.address() as AddressInfo).port}\n`);
  });
}

/** Returns the CPU seconds of both ends. */
async function send(port: number, bytes: number): Promise<number> {
  const block = randomBytes(mib);
  const socket = connect({ host: "127.0.0.1", port, ca });
  await once(socket, "secureConnect");
  const before = cpuSeconds();
  for (let sent = 0; sent < bytes; sent += mib) {
    if (!socket.write(block)) await once(socket, "drain");
  }
  return Number.parseFloat(await text(socket.end())) + cpuSeconds() - before;
}

const [, program, port] = process.argv;
if (program === import.meta.filename) {
  if (port === undefined) receive();
  else {
    await send(Number(port), streamBytes / 4);
    process.stdout.write(`${await send(Number(port), streamBytes)}\n`);
  }
}
