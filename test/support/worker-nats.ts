/** Faults and probes for the NATS servers that a cluster's workers run. */
import { once } from "node:events";
import { connect, createServer } from "node:net";
import * as tls from "node:tls";
import { signalProcess } from "../../src/lib/os/process-identity.ts";
import { eventually } from "./eventually.ts";
import type { ControlledProcess } from "./local-cluster.ts";

export async function natsPortOf(worker: ControlledProcess): Promise<number> {
  return Number(new URL((await worker.ready())["natsUrl"] as string).port);
}

/**
 * Kills the workers' NATS servers, and occupies their ports so that they cannot be restarted until
 * the returned function is called.
 */
export async function holdNatsDown(...workers: readonly ControlledProcess[]): Promise<() => void> {
  const holders = await Promise.all(
    workers.map(async (worker) => {
      const port = await natsPortOf(worker);
      const holder = createServer((socket) => socket.resetAndDestroy()).unref();
      worker.pause();
      await eventually("the port of the NATS server", () => {
        if (worker.natsServer !== undefined) signalProcess(worker.natsServer, "SIGKILL");
        const listening = once(holder.listen(port, "127.0.0.1"), "listening");
        return listening.then(
          () => true,
          () => false,
        );
      }).finally(() => worker.resume());
      return holder;
    }),
  );
  return () => {
    for (const holder of holders) holder.close();
  };
}

/** Returns the fingerprint of the certificate that the NATS server on a loopback port has now. */
export async function servedFingerprint(port: number): Promise<string> {
  const socket = connect(port, "127.0.0.1");
  try {
    await once(socket, "data");
    const secure = tls.connect({ socket, rejectUnauthorized: false });
    await once(secure, "secureConnect");
    return secure.on("error", () => undefined).getPeerCertificate().fingerprint256;
  } finally {
    socket.destroy();
  }
}
