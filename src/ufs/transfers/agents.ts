/**
 * HTTP agents for large transfers. A thread's connections share one large read buffer, which saves
 * events and allocations compared with Node's default.
 */
import { Agent } from "node:http";
import { Agent as SecureAgent } from "node:https";
import { createSecureContext } from "node:tls";
import { withProxy } from "../../lib/proxy/agents.ts";

export interface PoolSettings {
  /** Replaces the default CA certificates. */
  readonly ca: string[] | undefined;
  /** Connections to one server from each thread. */
  readonly maxSockets: number;
  readonly connectTimeoutMs: number;
  /** A request fails after its connection has been silent for this long. */
  readonly idleTimeoutMs: number;
}

/** S3 closes a connection that has been unused for about 20 s. */
export const keepAliveMs = 15_000;
const readBytes = 1024 * 1024;
let readBuffer: Buffer | undefined;

export function bulkAgent(isSecure: boolean, { ca, maxSockets }: PoolSettings): Agent {
  const pool = { keepAlive: true, maxSockets, maxFreeSockets: maxSockets, timeout: keepAliveMs };
  // With `ca`, each connection would parse all certificates again.
  const agent = isSecure
    ? new SecureAgent({ ...pool, secureContext: createSecureContext({ ca }) })
    : new Agent(pool);
  const connect = agent.createConnection.bind(agent);
  agent.createConnection = (options, callback) => {
    const onread = {
      buffer: (readBuffer ??= Buffer.allocUnsafeSlow(readBytes)),
      callback: (length: number, buffer: Uint8Array): boolean => {
        // The HTTP parser copies the data, so the buffer can be reused.
        socket.emit("data", buffer.subarray(0, length));
        return true;
      },
    };
    const withBuffer = { ...options, onread };
    const socket = connect(withBuffer, callback)!;
    return socket;
  };
  return withProxy(agent, ca);
}
