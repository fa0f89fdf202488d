/**
 * HTTP agents for large downloads. Each connection reuses one large read buffer, which saves events
 * and allocations compared with Node's default.
 */
import { Agent, type AgentOptions } from "node:http";
import { Agent as SecureAgent, type AgentOptions as SecureAgentOptions } from "node:https";

/**
 * Connections per UFS. A download keeps its connection between chunks, but counts as a request in
 * flight only while it waits for one. With too few connections, requests that wait for a connection
 * could use up that limit and stall the downloads.
 */
export const maxSockets = 1024;
const readBytes = 1024 * 1024;

export function bulkAgent(options: AgentOptions): Agent {
  return withOwnBuffers(new Agent(options));
}

export function secureBulkAgent(options: SecureAgentOptions): SecureAgent {
  return withOwnBuffers(new SecureAgent(options));
}

function withOwnBuffers<Kind extends Agent>(agent: Kind): Kind {
  const connect = agent.createConnection.bind(agent);
  agent.createConnection = (options, callback) => {
    const onread = {
      buffer: Buffer.allocUnsafeSlow(readBytes),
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
  return agent;
}
