/** A gateway's listening socket. It reads nothing, so that any process can serve a connection. */
import { once } from "node:events";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { toWeirError, WeirError } from "../lib/errors.ts";
import { maxConnections } from "./http-server.ts";

export interface Listener {
  readonly port: number;
  /** Refuses new connections. */
  readonly close: () => void;
}

interface Address {
  readonly host: string;
  readonly port: number;
  /** The command-line option that sets the port. */
  readonly portFlag: string;
}

/** @throws WeirError `ConfigInvalid` if the address is in use or is not local */
export async function listen(
  { host, port: wantedPort, portFlag }: Address,
  accept: (socket: Socket) => void,
): Promise<Listener> {
  const server = createServer({ pauseOnConnect: true, noDelay: true }, accept);
  server.maxConnections = maxConnections;
  try {
    await once(server.listen(wantedPort, host), "listening");
  } catch (cause) {
    const { message } = toWeirError(cause, `Cannot listen on ${host}:${wantedPort}`);
    const hint = `Hint: choose another address with --host and ${portFlag}`;
    throw new WeirError("ConfigInvalid", `${message}. ${hint}`, { cause });
  }
  const { port } = server.address() as AddressInfo;
  return { port, close: () => void server.close() };
}
