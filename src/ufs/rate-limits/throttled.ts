/**
 * A view of a UFS whose calls wait for its rate limits, with one priority.
 *
 * Invariants
 * 1. A call waits before it reaches the guard, so it has no timeout, slot or connection yet.
 * 2. A call of unbounded size also waits between its steps, where no timeout runs (`Pace`). It
 *    therefore follows a limit that is set while it runs.
 */
import { maxSingleUploadBytes } from "../../lib/s3-limits.ts";
import type { Priority, Resource } from "../../lib/ufs-rate-limits.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { type CompleteUfs, intercept } from "../interceptor.ts";
import type { GuardedUfs } from "../resilience/guarded.ts";
import type { FileStart, OperationControl, ReadOptions, WriteOptions } from "../types.ts";
import type { Pace } from "../entries.ts";
import type { Throttle } from "./throttle.ts";

/** A transfer pays for this much before it starts. That covers a stripe, or an upload's only part. */
const upFrontBytes = maxSingleUploadBytes;

type Cost = Partial<Record<Resource, number>>;
type Control = Pick<OperationControl, "signal">;

export function throttledView(ufs: GuardedUfs, throttle: Throttle, own: Priority): CompleteUfs {
  const priority = () => own;
  // An open circuit breaker refuses the call without a request.
  const mustWait = () => throttle.isLimited && ufs.health.unhealthy === undefined;
  const wait = (control: Control | undefined, cost: Cost = {}) =>
    mustWait() ? throttle.admit(cost, priority, control?.signal) : undefined;
  const call = <T>(run: () => Promise<T>, control?: Control, cost?: Cost) =>
    wait(control, cost)?.then(run) ?? run();
  function paceOf(control: Control): Pace {
    return (bytes = 0) => wait(control, { bytes });
  }
  // A local UFS has no requests to count, so each file of a batch stands for one.
  const { usesSystemCalls, hasS3Limits } = capabilitiesOf(ufs);

  return {
    ...intercept(ufs, (each) => {
      const { control, traits } = each;
      return call(() => each.run(ufs, traits.isPaced && { pace: paceOf(control) }), control);
    }),
    stat: (path, hint, start) =>
      call(async () => {
        if (start === undefined || !throttle.bytes.isLimited) return ufs.stat(path, hint, start);
        // A lookup does not wait for bytes that nobody may read.
        if (!throttle.bytes.tryTake(start.length, own)) return ufs.stat(path, hint);
        let unused = start.length;
        const take = (found: FileStart) => {
          unused = Math.max(0, unused - found.length);
          start.take(found);
        };
        const refund = () => throttle.bytes.give(unused, own);
        return ufs.stat(path, hint, { ...start, take }).finally(refund);
      }),
    read: (path, options) =>
      mustWait() || options.length > upFrontBytes ? read(path, options) : ufs.read(path, options),
    write: (path, source, options) =>
      mustWait() || options.size > upFrontBytes
        ? write(path, source, options)
        : ufs.write(path, source, options),
    createFiles: (files, options) => {
      // Other kinds of UFS leave each file to `write`.
      if (!usesSystemCalls) return ufs.createFiles(files, options);
      const bytes = files.reduce((sum, each) => sum + each.bytes.length, 0);
      return call(() => ufs.createFiles(files, options), options, {
        bytes,
        requests: files.length,
      });
    },
    // This change checks no lease, so it must not be delayed. It pays afterwards.
    forgetReplaced: (path, fingerprint) => ufs.forgetReplaced(path, fingerprint),
    deleteFiles: (files, control) =>
      call(() => ufs.deleteFiles(files, { ...control, pace: paceOf(control) }), control, {
        requests: usesSystemCalls ? files.length : 1,
      }),
    newDisks: (listed) => ufs.newDisks(listed),
    close: () => ufs.close(),
  };

  /** Admits a transfer of up to `size` bytes, and returns the means to pay for the rest. */
  async function begin(size: number, options: Pick<ReadOptions, "signal" | "priority">) {
    const { signal, priority: current = priority } = options;
    let paid = mustWait() ? Math.min(size, upFrontBytes) : 0;
    if (mustWait()) await throttle.admit({ bytes: paid }, current, signal);
    const pay = (bytes: number, requests: number) => {
      const missing = bytes - paid;
      paid = Math.max(0, -missing);
      if (missing <= 0 || !mustWait()) return undefined;
      return throttle.admit({ bytes: missing, requests }, current, signal);
    };
    return {
      pay,
      async *over(chunks: AsyncIterable<Uint8Array>): AsyncIterable<Uint8Array> {
        for await (const chunk of chunks) {
          await pay(chunk.length, 0);
          yield chunk;
        }
      },
      refund: () => {
        if (paid > 0) throttle.bytes.give(paid, current());
      },
    };
  }

  async function* read(path: string, options: ReadOptions): AsyncIterable<Uint8Array> {
    const transfer = await begin(options.length, options);
    try {
      yield* transfer.over(ufs.read(path, options));
    } finally {
      transfer.refund();
    }
  }

  async function write(path: string, source: AsyncIterable<Uint8Array>, options: WriteOptions) {
    const transfer = await begin(options.size, options);
    // Delaying the source of a part would tie up the upload memory, which all mounts share.
    const written = hasS3Limits
      ? ufs.write(path, source, { ...options, pace: (bytes = 0) => transfer.pay(bytes, 1) })
      : ufs.write(path, transfer.over(source), options);
    return written.finally(transfer.refund);
  }
}
