/**
 * The NATS client's transport for Node, fitted to large messages: the socket reads each straight into memory of its length, and writes
 * each from where it lies. TLS and the protocol stay the client's, but for the line PUB of such a message; what comes by TLS is
 * read in the client's way.
 */
import { once } from "node:events";
import { createConnection, type Socket } from "node:net";
import {
  type ConnectionOptions,
  type NatsConnection,
  NatsConnectionImpl,
  setTransportFactory,
} from "nats";
import { NodeTransport, nodeResolveHost } from "nats/lib/node_transport.js";
import { WholeMessages } from "./whole-messages.ts";

/** As `connect` of the client. */
export function connectInBulk(options: ConnectionOptions): Promise<NatsConnection> {
  // One for the whole process, so other users of the client may get this one, or set theirs before it is used: either works.
  setTransportFactory({ factory: () => new BulkTransport(), dnsResolveFn: nodeResolveHost });
  return NatsConnectionImpl.connect(options);
}

/**
 * As `publish` of the client, and behind all that was given to that, but without its copy of `body`. `onWritten` is called when
 * `body` is needed no more, whether or not it has arrived. The subjects have no white space; `body` is within `max_payload`.
 */
export function publishInPlace(
  nats: NatsConnection,
  { subject, reply, body }: { subject: string; reply: string | undefined; body: Uint8Array },
  onWritten: () => void,
): void {
  const { protocol } = nats as NatsConnectionImpl;
  const socket = (protocol.transport as NodeTransport).socket as Socket | undefined;
  if (socket === undefined) {
    queueMicrotask(onWritten);
    return;
  }
  socket.cork();
  if (protocol.outbound.size() > 0) socket.write(protocol.outbound.drain());
  socket.write(`PUB ${subject} ${reply === undefined ? "" : `${reply} `}${body.length}\r\n`);
  socket.write(body);
  socket.write("\r\n", onWritten);
  socket.uncork();
}

class BulkTransport extends NodeTransport {
  #dialed: Socket | undefined;

  /** The socket itself: TLS takes its bytes from there, and hands them on in its own way. */
  override async dial({ hostname, port }: { hostname: string; port: number }): Promise<Socket> {
    const messages = new WholeMessages((piece) => socket.emit("data", piece));
    const callback = (count: number) => {
      messages.filled(count);
      return true;
    };
    const onread = { buffer: () => messages.space, callback };
    const socket = createConnection({ host: hostname, port, noDelay: true, onread });
    this.#dialed = socket;
    await once(socket, "connect");
    return socket;
  }

  /** The client would leave a socket open over which the server has not said who it is. */
  override close(error?: Error): Promise<void> {
    if (!this.connected) this.#dialed?.destroy();
    return super.close(error);
  }

  /** The server does not answer any more. The client would wait first until it has taken all that was written. */
  override disconnect(): void {
    super.disconnect();
    // Undefined once it is closed, whatever the types say.
    (this.socket as Socket | undefined)?.destroy();
  }
}
