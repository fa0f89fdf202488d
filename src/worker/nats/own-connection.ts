/**
 * A worker's connection to its own server. If the server has a loopback listener, data goes through
 * that, without TLS. An idle TLS connection to the public port then stands in for the clients.
 *
 * Invariant: the worker serves only while a TLS connection to its server is open. An expired or
 * revoked certificate therefore stops it and raises `natsDown`, with or without the listener.
 */
import { connectTimeoutMs } from "../../blocks/nats-connection/access.ts";
import {
  BlockConnection,
  type ConnectBlocksOptions,
} from "../../blocks/nats-connection/connection.ts";
import type { NatsAccount, NatsLogin } from "../../security/nats-logins/account.ts";
import type { ChildServer } from "./child-server.ts";

export interface OwnConnection {
  readonly connection: BlockConnection;
  /** Opens further connections like it. */
  readonly options: ConnectBlocksOptions;
  /** Returns whether the server responds. Call it periodically. */
  check(): boolean;
  close(): Promise<unknown>;
}

/**
 * @param overTls How to connect to the public port.
 * @param account Returns the server's account for the current secret and certificate.
 */
export function connectOwn(
  overTls: ConnectBlocksOptions,
  child: ChildServer | undefined,
  account: () => NatsAccount,
): OwnConnection {
  const tls = new BlockConnection({ ...overTls, staysConnected: true });
  if (child?.hasLoopback !== true) {
    const check = () => tls.connected;
    return { connection: tls, options: overTls, check, close: () => tls.close() };
  }
  const login = async (): Promise<NatsLogin> => {
    await tls.ready(connectTimeoutMs);
    const loopback = await child.loopback();
    return { ...(await account().workerLogin(overTls.name, loopback)), isSingleUse: true };
  };
  const options = { ...overTls, security: { ...overTls.security!, login } };
  const connection = new BlockConnection({ ...options, staysConnected: true });
  const check = (): boolean => {
    if (!tls.connected) connection.disconnect();
    return tls.connected && connection.connected;
  };
  tls.onBroken(check);
  return {
    connection,
    options,
    check,
    close: () => Promise.all([connection.close(), tls.close()]),
  };
}
