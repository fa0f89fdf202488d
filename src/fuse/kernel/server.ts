/**
 * Dispatches the FUSE requests of one mount and sends the replies.
 *
 * Invariant: every request that expects a reply gets exactly one, whatever its outcome.
 */
import { type Clock, waitAtMost } from "../../lib/clock.ts";
import { errnoOf, hasCode, WeirError } from "../../lib/errors.ts";
import { memoryFor } from "../../lib/memory/limit.ts";
import type { Logger } from "../../lib/logger.ts";
import { recycle } from "../../lib/memory/buffer-pool.ts";
import type { AccessDetails } from "../../lib/access-log.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { Activity } from "../activity.ts";
import { errnoFor } from "../failures.ts";
import { isControlFile } from "../control-files.ts";
import { SavedState } from "../saved-state.ts";
import { isExitingOnSignal, pendingSignalOf } from "./callers.ts";
import { type Device, type DeviceListener, maxBytes } from "./device.ts";
import { isIdempotent, markRequests } from "./handover.ts";
import { readNode } from "./nodes.ts";
import { discardsListings, negotiate } from "./protocol/negotiation.ts";
import { emptyReply, initReply, seal, type KernelResponse } from "./protocol/replies.ts";
import { type Body, decodeBody, decodeHeader, type Header } from "./protocol/requests.ts";
import type { Served } from "./calls/served-mount.ts";
import type { Service } from "./service.ts";
import { initFlag2, openFlag, outHeader, output, protocol } from "./protocol/structures.ts";
import { PendingRequests } from "./in-flight.ts";
import { toText } from "../../client/path-names.ts";

/** ENOSYS, the reply to an unsupported request. The kernel then stops sending that opcode. */
const notServed = -38;
/** EINTR; see in-flight.ts. */
const interrupted = -4;
/** How long a restart waits for requests in flight. After that, the restart is cancelled. */
const drainTimeoutMs = 30_000;
/** How long the exit of a killed process waits for the commit of each file that it had open. */
const killedFlushMs = 3000;

interface InFlight {
  /**
   * A base64 copy of the request, kept if it may wait indefinitely (such as for a lock), so that it
   * can be passed to the next serving process on a restart.
   */
  readonly copy: string | undefined;
  readonly kind: Served["kind"];
  readonly waiting: AbortController | undefined;
  isInterrupted: boolean;
}

export interface KernelServerOptions {
  readonly state?: SavedState;
  readonly device: Pick<Device, "send">;
  readonly service: Pick<Service, "serve" | "allowDirectFiles">;
  readonly activity: Activity;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly areLocksShared: boolean;
  /** Whether the kernel leaves all permission checks to Weir. */
  readonly skipsPermissions?: boolean;
  /** Whether the mount may be id-mapped. The kernel then hides the callers' ids. */
  readonly allowsIdmap?: boolean;
  /** Whether to request passthrough. */
  readonly usesPassthrough: boolean;
  /** Called with the result of FUSE_INIT, or with an error if negotiation failed. */
  readonly onReady: (
    error?: WeirError,
    agreed?: {
      readonly usesPassthrough: boolean;
      readonly allowsDirect: boolean;
      readonly cachesListings: boolean;
    },
  ) => void;
  readonly onGone: () => void;
}

export class KernelServer implements DeviceListener {
  /** See `markRequests`. */
  readonly mark: (unique: number) => number;
  readonly #options: KernelServerOptions;
  readonly #unanswered: PendingRequests;
  /** Requests still executing, including those already answered because of a signal. */
  readonly #inFlight = new Map<number, InFlight>();
  /** During a restart, the requests parked for the new process to serve, encoded in base64. */
  #parked: string[] | undefined;

  constructor(options: KernelServerOptions) {
    this.#options = options;
    this.mark = markRequests(options.state ?? new SavedState(), () => this.#unanswered.uniques);
    this.#unanswered = new PendingRequests({
      clock: options.clock,
      signalOf: pendingSignalOf,
      onAbandoned: (unique) => {
        this.#inFlight.get(unique)?.waiting?.abort();
        this.#send(unique, { reply: emptyReply, errno: interrupted });
      },
    });
  }

  onRequest(message: Buffer): void {
    const sent = decodeHeader(message);
    // With FUSE_ALLOW_IDMAP, only requests that create an inode have ids. The kernel has checked the
    // caller, so all count as root, who under `all_squash` has just the token's rights.
    const header = this.#options.allowsIdmap === true ? { ...sent, uid: 0, gid: 0 } : sent;
    const { unique } = header;
    this.mark(unique);
    let body: Body;
    try {
      body = decodeBody(message);
    } catch (error) {
      const errno = errnoFor(error, "read a request", this.#options.logger);
      this.#send(unique, { reply: emptyReply, errno });
      return;
    }
    if (body.kind === "forget") return;
    if (body.kind === "interrupt") this.#interrupt(body.unique, message);
    else if (body.kind === "init") this.#init(unique, body);
    else if (body.kind === "destroy") this.#send(unique, { reply: emptyReply });
    else if (body.kind === "unknown") this.#send(unique, { reply: emptyReply, errno: notServed });
    else if (unique < 0 && !isIdempotent(body)) {
      this.#send(unique, { reply: emptyReply, errno: errnoOf.Unavailable });
    } else if (
      body.kind === "setlk" ||
      body.kind === "announce" ||
      (body.kind === "read" && isControlFile(header.node))
    ) {
      if (this.#parked === undefined) void this.#serve(header, body, message.toString("base64"));
      else this.#parked.push(message.toString("base64"));
    } else void this.#serve(header, body);
  }

  /** Serves requests that were read earlier, given in base64. */
  replay(requests: readonly string[]): void {
    for (const request of requests) this.onRequest(Buffer.from(request, "base64"));
  }

  /**
   * Stops reading requests and finishes those in flight. Returns the ones that may wait
   * indefinitely, for the next process to `replay`. `whenIdle` runs as the last step.
   * @throws WeirError `Busy` if a request does not finish in time, or the error of `whenIdle`;
   *   serving then continues
   */
  async drain(
    readers: { pause(): Promise<void>; resume(): void },
    whenIdle?: () => Promise<void>,
  ): Promise<string[]> {
    const { clock } = this.#options;
    const retry = new Retry(policies.localPoll, { clock, timeoutMs: drainTimeoutMs });
    const finish = async (matches: (request: InFlight) => boolean) => {
      retry.reset();
      for (;;) {
        const slow = [...this.#inFlight.values()].find(matches);
        if (slow === undefined) return;
        if (!(await retry.again())) {
          const text = `Cannot hand over the mount to a new process: a ${slow.kind} call is still running; try again later`;
          throw new WeirError("Busy", text);
        }
      }
    };
    const parked: string[] = (this.#parked = []);
    try {
      for (const { waiting } of this.#inFlight.values()) waiting?.abort();
      // Finish lock requests before pausing the device. Granting a lock invalidates cached pages,
      // which causes further FUSE requests (page-dropper.ts).
      await finish(({ kind }) => kind === "setlk");
      await readers.pause();
      await finish(({ copy }) => copy === undefined);
      // The mount is frozen now, so it must not wait out an outage. The commits go on.
      const idle = Promise.resolve(whenIdle?.()).then(() => true);
      if ((await waitAtMost(drainTimeoutMs, idle, clock)) === undefined) {
        const text =
          "Cannot hand over the mount to a new process: writes are not committed yet; try again later";
        throw new WeirError("Busy", text);
      }
    } catch (error) {
      this.#parked = undefined;
      this.replay(parked);
      readers.resume();
      throw error;
    }
    const waits = [...this.#inFlight].filter(([unique]) => this.#unanswered.settle(unique));
    return [...waits.map(([, { copy }]) => copy!), ...parked];
  }

  #interrupt(unique: number, message: Buffer): void {
    const request = this.#inFlight.get(unique);
    if (request !== undefined) request.isInterrupted = true;
    this.#parked?.push(message.toString("base64"));
    this.#unanswered.interrupt(unique);
  }

  onGone(): void {
    this.#options.onGone();
  }

  async #serve(header: Header, body: Served, copy?: string): Promise<void> {
    const { service, activity, logger } = this.#options;
    const { unique, pid } = header;
    const startedMs = activity.nowMs();
    const watched = activity.watch(body.kind, header.node);
    const ended = (errno: number, size = 0, reply?: Buffer) => {
      if (isControlFile(header.node)) return;
      activity.done(body.kind, { startedMs, errno, size, watched }, () =>
        accessDetailsOf(header, body, reply),
      );
    };
    const isLockWait = body.kind === "setlk" && body.waits;
    const waiting = isLockWait || body.kind === "announce" ? new AbortController() : undefined;
    this.#unanswered.add(unique, pid, body, isLockWait ? () => waiting!.abort() : undefined);
    const request: InFlight = { copy, kind: body.kind, waiting, isInterrupted: false };
    this.#inFlight.set(unique, request);
    const unwatch = body.kind === "flush" ? this.#releaseIfKilled(header) : undefined;
    let response: KernelResponse;
    try {
      response = await (watched === undefined
        ? service.serve(header, body, waiting?.signal)
        : watched.run(async () => await service.serve(header, body, waiting?.signal)));
    } catch (error) {
      // A failed write may still be using its request buffer, so this path does not return the
      // buffer to the pool.
      const isInterrupted = waiting?.signal.aborted === true && hasCode(error, "Cancelled");
      const isAwaited = this.#unanswered.settle(unique);
      if (isInterrupted && isAwaited && !request.isInterrupted) {
        // This wait was cancelled in order to restart the mount's process. Pass the request to
        // the new process, or run it again here if the restart was aborted.
        if (this.#parked === undefined) queueMicrotask(() => this.replay([copy!]));
        else this.#parked.push(copy!);
        return;
      }
      const errno = isAwaited && !isInterrupted ? errnoFor(error, body.kind, logger) : interrupted;
      if (isAwaited) this.#send(unique, { reply: emptyReply, errno });
      ended(errno);
      return;
    } finally {
      this.#inFlight.delete(unique);
      unwatch?.();
    }
    ended(response.errno ?? 0, sizeOf(body, response), response.reply);
    if (body.kind === "write") recycle(body.data);
    const isDelivered = response.sentBytes !== undefined;
    const isSent = this.#unanswered.settle(unique) && (isDelivered || this.#send(unique, response));
    if (!isSent) response.onLost?.();
    response.onDone?.();
  }

  /**
   * Lets a killed process exit while the commit of its writes continues. The kernel sends no
   * interrupt for the FLUSH of an exiting process, which would otherwise outlast an outage.
   * Returns a function that cancels this.
   */
  #releaseIfKilled({ unique, pid }: Header): () => void {
    return this.#options.clock.after(killedFlushMs, () => {
      if (isExitingOnSignal(pid) && this.#unanswered.settle(unique)) {
        this.#send(unique, { reply: emptyReply, errno: interrupted });
      }
    });
  }

  #init(unique: number, offered: Extract<Body, { kind: "init" }>): void {
    const {
      service,
      onReady,
      areLocksShared,
      usesPassthrough,
      skipsPermissions = false,
      allowsIdmap = false,
    } = this.#options;
    const agreed = negotiate(offered, {
      maxBytes,
      areLocksShared,
      usesPassthrough,
      skipsPermissions,
      allowsIdmap,
      readMemoryBytes: memoryFor("reads"),
    });
    if (agreed === undefined || (allowsIdmap && (agreed.flags2 & initFlag2.allowIdmap) === 0)) {
      const { major, minor } = offered;
      const text =
        agreed === undefined
          ? `Cannot serve the kernel: it speaks version ${major}.${minor} of the FUSE protocol, expected ${protocol.major}.${protocol.minMinor} or later`
          : "Cannot mount with idmap: it needs Linux 6.12 or later";
      this.#send(unique, { reply: emptyReply, errno: errnoOf.ProtocolError });
      onReady(new WeirError("NotSupported", text));
      return;
    }
    const allowsDirect = (agreed.flags2 & initFlag2.directMmap) !== 0;
    if (allowsDirect) service.allowDirectFiles();
    this.#send(unique, { reply: initReply(protocol.major, agreed) });
    onReady(undefined, {
      usesPassthrough: (agreed.flags2 & initFlag2.passthrough) !== 0,
      allowsDirect,
      cachesListings: discardsListings(agreed),
    });
  }

  /** Returns whether the reply was delivered. */
  #send(unique: number, { reply, errno = 0 }: KernelResponse): boolean {
    const { device, logger } = this.#options;
    seal(reply, unique, errno);
    try {
      return device.send(reply);
    } catch (error) {
      if (!hasCode(error, "InvalidArgument")) throw error;
      // The kernel rejected the reply as malformed. Send an error reply instead, so that the
      // calling program does not hang.
      logger.error({ error: error.message }, "the kernel rejected a reply");
      seal(emptyReply, unique, errnoOf.Internal);
      device.send(emptyReply);
      return false;
    }
  }
}

/** Returns the number of bytes read or written. */
function sizeOf(body: Served, { reply, sentBytes }: KernelResponse): number {
  if (body.kind === "write") return body.data.length;
  return body.kind === "read" ? (sentBytes ?? reply.length - outHeader.bytes) : 0;
}

function accessDetailsOf({ uid, pid, node }: Header, body: Served, reply?: Buffer): AccessDetails {
  const common = { uid, pid, inode: node };
  if (body.kind === "open" && reply !== undefined && reply.length > outHeader.bytes) {
    const flags = reply.readUInt32LE(outHeader.bytes + output.open.flags);
    if ((flags & openFlag.passthrough) !== 0) return { ...common, isPassthrough: true };
  }
  if (!("name" in body)) return { ...common, offset: "offset" in body ? body.offset : undefined };
  const name = toText(body.name);
  if (body.kind.endsWith("xattr")) return { ...common, xattr: name };
  // The reply to a request for a name is empty or starts with a node id, which is 0 for no entry.
  const hasEntry = reply !== undefined && reply.length > outHeader.bytes;
  return { ...common, name, child: hasEntry ? readNode(reply, outHeader.bytes).inode : undefined };
}
