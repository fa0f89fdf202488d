/**
 * Explains why nobody subscribes to a worker's subject. Workers of format 17 speak another protocol,
 * on another subject. To a client of either release, a worker of the other thus looks like one that is
 * restarting: neither reads a message of the other, and calls wait (docs/operations/upgrades.md).
 */
import { waitAtMost } from "../lib/clock.ts";
import type { WorkerId } from "../lib/ids.ts";
import { encodeMessage, inboxRoot, streamOfInbox } from "./messages.ts";
import type { BlockConnection } from "./nats-connection/connection.ts";

const probeTimeoutMs = 1000;
const reported = new WeakSet<BlockConnection>();

export const notConnected = "it is not connected to NATS";

/** Never rejects. */
export async function absenceOf(
  connection: BlockConnection,
  clusterName: string,
  worker: WorkerId,
): Promise<string> {
  const { promise, resolve } = Promise.withResolvers<boolean>();
  const no = () => resolve(false);
  const handler = { message: () => resolve(true), noResponders: no, disconnected: no };
  const inbox = connection.openInbox(inboxRoot(clusterName), handler);
  try {
    // Such a worker answers that it does not know the stream.
    const subject = `weir.${clusterName}.w.${worker}.flow.${streamOfInbox(inbox.subject)}`;
    connection.send(subject, encodeMessage({ kind: "alive" }), inbox.subject);
    if ((await waitAtMost(probeTimeoutMs, promise)) !== true) return notConnected;
  } catch {
    return notConnected;
  } finally {
    inbox.close();
  }
  const reason = "it runs an earlier release. Hint: restart it with the release of this process";
  if (!reported.has(connection))
    connection.logger.warn({ worker }, `waiting for worker ${worker}: ${reason}`);
  reported.add(connection);
  return reason;
}
