/** Attacks on the Raft port. */
import { decode, encode } from "../../../../src/lib/codec/schema.ts";
import { FramedSocket } from "../../../../src/raft/host/network/framed-socket.ts";
import { hello, helloOf, helloReply } from "../../../../src/raft/host/network/handshake.ts";
import type { Credentials } from "../../../../src/security/tls/credentials.ts";
import { connectTo } from "../../../../src/security/tls/tls.ts";
import type { LocalCluster } from "../../../support/local-cluster.ts";
import type { Attack } from "../attack.ts";

/** Learns the cluster id from an address probe, then opens a connection for Raft messages. */
async function joins({ config }: LocalCluster, credentials: Credentials | undefined) {
  const { name, host, raftPort: port } = config.masters[0]!;
  const greet = async (purpose: "address" | "messages", clusterId: string | undefined) => {
    const socket = new FramedSocket(connectTo({ host, port }, credentials, "master", () => {}));
    const names = { name: "stranger", nodeId: "stranger", clusterName: config.clusterName };
    const self = { ...names, clusterId, stage: "member", members: undefined } as const;
    socket.write([encode(hello, helloOf(self, purpose, name, { knownAt: 2 ** 40 }))]);
    const frame = await socket.next(10_000).catch(() => undefined);
    socket.close();
    return frame && decode(helloReply, frame, "helloReply");
  };
  const probe = await greet("address", undefined);
  if (probe?.kind !== "accepted") return false;
  return (await greet("messages", probe.clusterId))?.kind === "accepted";
}

export const attacks: Attack[] = [
  {
    goal: "join the Raft port as a peer",
    run: ({ cluster, intruder }) => joins(cluster, intruder.credentials),
  },
  {
    goal: "join the Raft port with a stolen worker's certificate",
    run: ({ cluster }) => joins(cluster, cluster.credentials("worker")),
  },
];
