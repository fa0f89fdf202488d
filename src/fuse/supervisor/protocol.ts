/** Messages between a mount's supervisor and its serving processes, over Node's IPC channel. */
import type { Backlog } from "../kernel/handover.ts";
import type { SavedEntries } from "../saved-state.ts";

/**
 * The version of the messages and saved state. A supervisor outlives upgrades, and starts serving
 * processes of other releases. Those must speak its version, also in the state that they save.
 */
export const handoverVersion = 1;
/** The versions that this release's serving process speaks. Add to it, and never remove. */
export const servedHandoverVersions: readonly number[] = [handoverVersion];

/**
 * File descriptors that the supervisor passes to the FUSE server process: the channel for saving
 * its state, and /dev/fuse or the socket that stands in for it (kernel/fusermount.ts).
 */
export const inheritedDescriptor = { state: 4, device: 5 } as const;

export interface Serving {
  readonly mountPoint: string;
  readonly transport: "kernel" | "native";
  /** `major:minor` of the mount; undefined if the mount is already gone. */
  readonly device: string | undefined;
  readonly pid: number;
  readonly metricsUrl?: string | undefined;
}

export interface Inheritance {
  /** The supervisor's `handoverVersion`. */
  readonly version: number;
  /** False if the supervisor has neither /dev/fuse nor a socket to receive it from. */
  readonly hasDevice: boolean;
  readonly entries: SavedEntries;
  readonly backlog: Backlog;
}

export type ToServer = ({ readonly kind: "serve" } & Inheritance) | { readonly kind: "handOver" };

export type ToSupervisor =
  /** The new process has started and reached the cluster, and is ready to take over the mount. */
  | { readonly kind: "prepared"; readonly versions: readonly number[] }
  | { readonly kind: "serving"; readonly serving: Serving }
  /** The mount is stopping, so the supervisor must not start a successor. */
  | { readonly kind: "stopping" }
  | { readonly kind: "handedOver"; readonly requests: Backlog["requests"] }
  /**
   * The process failed to start, or failed to hand the mount over to a new process. In the second
   * case it keeps serving the mount.
   */
  | { readonly kind: "failed"; readonly message: string };
