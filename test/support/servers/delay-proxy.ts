/** A TCP proxy that delays what its clients send, which lengthens each round trip. */
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";

export async function startDelayProxy(targetPort: number, delayMs: number) {
  const sockets: Socket[] = [];
  const server = createServer({ noDelay: true }, (client) => {
    const target = connect({ host: "127.0.0.1", port: targetPort, noDelay: true });
    sockets.push(client, target);
    client.on("data", (bytes) => setTimeout(() => target.write(bytes), delayMs));
    client.on("error", () => undefined).on("close", () => target.destroy());
    target.on("error", () => client.destroy()).pipe(client);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return {
    port: (server.address() as AddressInfo).port,
    close: async () => {
      for (const socket of sockets) socket.destroy();
      await once(server.close(), "close");
    },
  };
}
