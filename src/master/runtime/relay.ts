/**
 * Tracks the gateways and mounts that poll this master, and relays diagnostic calls to them. The
 * state is in memory only.
 *
 * Invariants
 * 1. A registration belongs to one connection and ends with it. Only that connection can answer its
 *    calls.
 * 2. A process can register only in the role that its certificate names, unless that role is admin.
 */
import { createHash } from "node:crypto";
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { decode, encode } from "../../lib/codec/schema.ts";
import { WeirError } from "../../lib/errors.ts";
import {
  type ProcessEntry,
  type Registration,
  type RelayedCall,
  type RelayedResult,
  relayPollMs,
} from "../../rpc/protocol/process-api.ts";
import { degradedMounts, type Problem } from "../../rpc/protocol/problems.ts";
import type { Method } from "../../rpc/tcp/method.ts";
import type { CallContext } from "../../rpc/tcp/calls.ts";
import { hasRole } from "../../security/principal.ts";
import { abortable } from "./signals.ts";

const downAfterMs = relayPollMs + 5000;
/**
 * A process that has not polled for this long is no longer listed. Waiting for its connection to
 * close is not enough, because a host that loses power never closes it.
 */
const unlistAfterMs = 600_000;
const maxAddressLength = 4096;

interface Registered {
  readonly entry: Omit<ProcessEntry, "isUp">;
  readonly isFallback: boolean;
  readonly unsent: Set<RelayedCall>;
  readonly waiting: Map<number, (result: Omit<RelayedResult, "id">) => void>;
  polledAtMs: number;
  /** Aborted to wake the process's pending long poll, for example when a call is queued for it. */
  poll?: AbortController;
}

export class Relay {
  readonly #clock: Clock;
  readonly #byConnection = new Map<number, Registered>();
  #lastCallId = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  list(): ProcessEntry[] {
    return [...this.#byId().values()].flatMap(({ entry, polledAtMs }) => {
      const silentMs = this.#clock.monotonicMs() - polledAtMs;
      return silentMs > unlistAfterMs ? [] : [{ ...entry, isUp: silentMs < downAfterMs }];
    });
  }

  /** Reports the running mounts that fell back to libfuse. */
  problems(): Problem[] {
    const nowMs = this.#clock.monotonicMs();
    const mounts = [...this.#byId().values()]
      .filter(({ isFallback, polledAtMs }) => isFallback && nowMs - polledAtMs < downAfterMs)
      .map(({ entry }) => ({
        path: Buffer.from(entry.address).toString("latin1"),
        detail: `on ${entry.host}`,
      }));
    return mounts.length === 0 ? [] : [degradedMounts(mounts)];
  }

  /**
   * Handles a long poll from a gateway or FUSE mount: accepts its results for earlier diagnostic
   * calls, and returns the next call, if any.
   * @throws WeirError `NotPermitted`, `InvalidArgument`
   */
  async poll(
    request: { registration: Registration; results: readonly RelayedResult[] },
    call: CallContext,
  ): Promise<RelayedCall[]> {
    const process =
      this.#byConnection.get(call.connection.id) ?? this.#register(request.registration, call);
    process.polledAtMs = this.#clock.monotonicMs();
    for (const result of request.results) process.waiting.get(result.id)?.(result);
    if (process.unsent.size === 0) {
      process.poll?.abort();
      process.poll = new AbortController();
      await sleepOn(this.#clock, relayPollMs, process.poll.signal);
    }
    // Send one call per poll, so that the results in the process's next poll fit in one message.
    const [next] = process.unsent;
    if (next === undefined) return [];
    process.unsent.delete(next);
    return [next];
  }

  /** Calls a registered process. @throws WeirError `NotFound`, `Unavailable` */
  async call<Q, S>(to: string, method: Method<Q, S>, request: Q, signal: AbortSignal): Promise<S> {
    const operation = `Cannot relay "${method.name}"`;
    const process = this.#byId().get(to);
    if (process === undefined) {
      throw new WeirError("NotFound", `${operation}: the process is not connected to this master`);
    }
    const id = ++this.#lastCallId;
    const call = { id, method: method.name, body: encode(method.request, request) };
    const answered = new Promise<Omit<RelayedResult, "id">>((resolve) => {
      process.waiting.set(id, resolve);
    });
    process.unsent.add(call);
    process.poll?.abort();
    try {
      const { body, error = "no response" } = await abortable(answered, signal, operation);
      if (body !== undefined) return decode(method.response, body, method.name);
      throw new WeirError("Unavailable", `${operation}: ${error}`, { outcome: "unknown" });
    } finally {
      process.waiting.delete(id);
      process.unsent.delete(call);
    }
  }

  /**
   * Returns the registered processes by id. If a restarted process has two connections, the newer
   * one is used.
   */
  #byId(): Map<string, Registered> {
    return new Map([...this.#byConnection.values()].map((each) => [each.entry.id, each]));
  }

  #register(registration: Registration, { principal, connection }: CallContext): Registered {
    const { kind, host, address, metricsUrl, s3Url } = registration;
    const operation = `Cannot register a ${kind}`;
    if (!hasRole(principal, kind, "admin")) {
      throw new WeirError("NotPermitted", `${operation} with the role ${principal.role}`);
    }
    const isValid =
      /^\P{C}{0,255}$/u.test(host) &&
      (kind === "gateway" ? isHttpUrl(address) : address.length <= maxAddressLength) &&
      [metricsUrl, s3Url].every((url) => url === undefined || isHttpUrl(url));
    if (!isValid) throw new WeirError("InvalidArgument", `${operation}: an address is malformed`);
    const hash = createHash("sha256").update(`${host}\n${address}`).digest("hex").slice(0, 8);
    const process: Registered = {
      entry: { id: `${kind}-${hash}`, kind, host, address, metricsUrl, s3Url },
      isFallback: kind === "mount" && registration.isFallback === true,
      unsent: new Set(),
      waiting: new Map(),
      polledAtMs: this.#clock.monotonicMs(),
    };
    this.#byConnection.set(connection.id, process);
    connection.onClose(() => {
      this.#byConnection.delete(connection.id);
      process.poll?.abort();
      const failure = { body: undefined, error: "the process has disconnected" };
      for (const answer of process.waiting.values()) answer(failure);
    });
    return process;
  }
}

function isHttpUrl(text: string): boolean {
  return /^https?:\/\/[!-~]{1,1024}$/.test(text) && URL.canParse(text);
}
