/**
 * Registers a gateway or FUSE mount with the masters, and answers the diagnostic calls that they
 * forward. The process polls every master, not just the leader, so that it stays listed
 * even without a quorum.
 */
import { hostname } from "node:os";
import { decode, encode } from "../lib/codec/schema.ts";
import type { MasterAddress } from "../lib/config/config.ts";
import { toWeirError, WeirError } from "../lib/errors.ts";
import { silentLogger } from "../lib/logger.ts";
import { policies } from "../lib/retry/policies.ts";
import { Retry } from "../lib/retry/retry.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import {
  type Registration,
  type RelayedCall,
  type RelayedResult,
  relayPollMs,
} from "../rpc/protocol/process-api.ts";
import { RpcClient } from "../rpc/tcp/client.ts";
import type { Method } from "../rpc/tcp/method.ts";
import { followMasters } from "../security/joining/known-masters.ts";
import { type DiagnosticsOptions, type DiagnosticsServer, serveDiagnostics } from "./service.ts";

/**
 * Keeps the process registered until the returned function is called. Does nothing with an ordinary
 * user's token, which the masters would refuse.
 */
export function registerProcess(
  options: DiagnosticsOptions & Pick<Registration, "kind" | "address" | "s3Url" | "isFallback">,
): () => void {
  const { kind, address, s3Url, isFallback, monitor, config, credentials } = options;
  if (credentials?.user !== undefined && credentials.user.role !== "admin") return () => undefined;
  const metricsUrl = kind === "gateway" ? address : monitor?.url;
  const registration = { kind, host: hostname(), address, metricsUrl, s3Url, isFallback };
  const server = new RelayedServer();
  serveDiagnostics(server, options);
  const stopping = new AbortController();

  const poll = async (master: RpcClient, signal: AbortSignal) => {
    const retry = new Retry(policies.slow, { signal });
    let results: RelayedResult[] = [];
    while (!signal.aborted) {
      try {
        const limits = { deadlineMs: 2 * relayPollMs, signal };
        const { calls } = await master.call(masterApi.pollRelay, { registration, results }, limits);
        results = await Promise.all(calls.map((call) => server.answer(call)));
      } catch {
        results = [];
        await retry.pause();
      }
    }
    master.close();
  };
  const polls = new Map<string, AbortController>();
  const pollOnly = (masters: readonly MasterAddress[]) => {
    const wanted = new Map(masters.map((each) => [`${each.host}:${each.rpcPort}`, each]));
    for (const [key, ending] of polls) if (!wanted.has(key) && polls.delete(key)) ending.abort();
    for (const [key, { host, rpcPort: port }] of wanted) {
      if (polls.has(key)) continue;
      const { signal } = polls.set(key, new AbortController()).get(key)!;
      void poll(new RpcClient({ host, port, credentials, logger: silentLogger }), signal);
    }
  };
  const follow = (masters: readonly MasterAddress[]) => {
    credentials?.revocations.followMajorityOf(masters);
    pollOnly(masters);
  };
  followMasters(config, follow, stopping.signal);
  return () => {
    stopping.abort();
    pollOnly([]);
  };
}

class RelayedServer implements DiagnosticsServer {
  readonly #handlers = new Map<string, (body: Uint8Array) => Promise<Uint8Array>>();

  handle<Q, S>({ name, request, response }: Method<Q, S>, run: (request: Q) => Promise<S>): void {
    this.#handlers.set(name, async (body) =>
      encode(response, await run(decode(request, body, name))),
    );
  }

  async answer({ id, method, body }: RelayedCall): Promise<RelayedResult> {
    const operation = `Cannot run "${method}"`;
    try {
      const handler = this.#handlers.get(method);
      if (handler === undefined) throw new WeirError("NotSupported", `${operation}: it is unknown`);
      return { id, body: await handler(body), error: undefined };
    } catch (thrown) {
      return { id, body: undefined, error: toWeirError(thrown, operation).message };
    }
  }
}
