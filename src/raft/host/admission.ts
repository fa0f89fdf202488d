/** The leader's side of admitting an empty master: sends the cluster id and receives a node id. */
import { WeirError } from "../../lib/errors.ts";
import { decode, encode } from "../../lib/codec/schema.ts";
import { Refusal, type Transport } from "./transport.ts";
import type { NodeId } from "../types.ts";
import { admitted, bootstrap, type Bootstrap } from "./handshake.ts";
import type { Peer } from "./link.ts";

/** Allows time for the new master to initialize its journal. */
const replyTimeoutMs = 10_000;

/**
 * Admits the master at `peer` and returns its node id. Idempotent. A previously used id is accepted
 * only if it is among the current members, `now`.
 * @throws WeirError `Unavailable` if the master is unreachable
 * @throws WeirError `InvalidArgument` if it has the wrong name, cluster or version, or was removed
 */
export async function admit(
  transport: Transport,
  peer: Peer,
  cluster: Bootstrap,
  now: readonly NodeId[],
): Promise<NodeId> {
  const { name, host, port } = peer;
  const place = `"${name}" at "${host}:${port}"`;
  const { socket, accepted } = await transport
    .connect(peer, "admission")
    .catch((cause: unknown) => {
      if (!(cause instanceof Refusal)) throw cause;
      const { message } = cause;
      throw new WeirError("InvalidArgument", `Cannot admit ${place}: ${message}`, { cause });
    });
  try {
    if (accepted.stage === "forming") {
      throw new WeirError(
        "InvalidArgument",
        `Cannot admit ${place}: it has begun a cluster of its own; stop it, remove its data directory, and start ` +
          "it with the masters of this cluster in its configuration",
      );
    }
    socket.write([encode(bootstrap, cluster)]);
    const reply = await socket.next(replyTimeoutMs);
    const { nodeId, wasMember } = decode(admitted, reply, "admitted");
    if (wasMember === true && !now.includes(nodeId)) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot admit ${place}: it has the data of node ${nodeId}, which was removed; stop it, remove its data ` +
          "directory, and start it again",
      );
    }
    return nodeId;
  } finally {
    socket.close();
  }
}
