/**
 * Agents for connections that carry much: each reads into one buffer of its own, far more than what Node takes at a time, and
 * keeps it. That saves most of what a large answer costs the reader: events, and memory that was never touched.
 */
import { Agent, type AgentOptions } from "node:http";
import { Agent as SecureAgent, type AgentOptions as SecureAgentOptions } from "node:https";
import type { Socket } from "node:net";

const readBytes = 1024 * 1024;

export function bulkAgent(options: AgentOptions): Agent {
  return withOwnBuffers(new Agent(options));
}

export function secureBulkAgent(options: SecureAgentOptions): SecureAgent {
  return withOwnBuffers(new SecureAgent(options));
}

/** An agent's way to connect, of which the types say nothing. */
interface Connecting {
  createConnection(options: object, callback: unknown): Socket;
}

function withOwnBuffers<Kind extends Agent>(agent: Kind): Kind {
  const connecting = agent as unknown as Connecting;
  const connect = connecting.createConnection.bind(agent);
  connecting.createConnection = (options, callback) => {
    const onread = {
      buffer: Buffer.allocUnsafeSlow(readBytes),
      callback: (length: number, buffer: Uint8Array): boolean => {
        // The parser copies what it hands on, so the buffer is free again.
        socket.emit("data", buffer.subarray(0, length));
        return true;
      },
    };
    const socket = connect({ ...options, onread }, callback);
    return socket;
  };
  return agent;
}
