/** Carries a client's calls and its change feed over the simulated network. */
import { hasCode, WeirError, withOutcomeUnknown } from "../../../src/lib/errors.ts";
import type { CallOptions } from "../../../src/rpc/leader-discovery/master-connection.ts";
import type { Host } from "./host.ts";
import type { Master } from "./master.ts";

/** A silent master is given up after this long, so retries overlap with their originals. */
const attemptMs = 1500;

type Named = { readonly name: string };

/** Stands in for the `RpcClient` of one master. */
export function linkTo(host: Host, master: Master) {
  /** A call does not overtake the start of a stream, as on one connection. */
  let subscribing: Promise<unknown> = Promise.resolve();
  const exchange = async ({ name }: Named, request: object) => {
    if (name === "confirmFeed") await subscribing;
    await host.send(master.host);
    return master.handle(name, request).finally(() => master.host.send(host));
  };
  return {
    call: (method: Named, request: object, { deadlineMs }: { deadlineMs: number }) =>
      new Promise((resolve, reject) => {
        const cancel = host.after(deadlineMs, () => reject(lost()));
        void exchange(method, request).then(resolve, reject).finally(cancel);
      }),
    async *stream({ name }: Named, request: object, over: AbortController) {
      const { signal } = over;
      const ended = new Promise((resolve) => signal.addEventListener("abort", resolve));
      await (subscribing = Promise.race([host.send(master.host), ended]));
      for await (const item of (await master.handle(
        name,
        request,
        over,
      )) as AsyncIterable<unknown>) {
        await Promise.race([master.host.send(host), ended]);
        if (signal.aborted) return;
        yield item;
      }
    },
  };
}

/** Stands in for `MasterConnection.call`: tries the masters in turn. */
export function callerOf(host: Host, links: readonly ReturnType<typeof linkTo>[]) {
  let current = 0;
  return async (method: Named, request: object, { deadlineMs, idempotent }: CallOptions) => {
    const endMs = host.monotonicMs() + deadlineMs;
    let mayBeApplied = false;
    while (host.monotonicMs() < endMs) {
      const tried = current;
      try {
        return await links[tried]!.call(method, request, { deadlineMs: attemptMs });
      } catch (error) {
        if (!(error instanceof WeirError)) throw error;
        mayBeApplied ||= error.outcome === "unknown";
        const isRefused = !hasCode(error, "NotLeader", "Unavailable", "Busy");
        if (isRefused) throw mayBeApplied ? withOutcomeUnknown(error) : error;
        current = (tried + 1) % links.length;
        if (mayBeApplied && !idempotent) break;
      }
      await new Promise<void>((resolve) => host.after(30, resolve));
    }
    throw lost();
  };
}

function lost(): WeirError {
  return new WeirError("Unavailable", "No master responded", { outcome: "unknown" });
}
