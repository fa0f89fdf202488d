/**
 * The snapshot transfer protocol. The sender sends a header, and the receiver responds with the
 * chunk to resume from. The sender then sends one frame per chunk and an empty frame. The receiver
 * sends keep-alives while installing, and finally `done` or `wantsRows`.
 *
 * Database files are much cheaper to send than rows. A request for rows also makes the leader
 * verify its own data.
 */
import {
  appended,
  boolean,
  type Infer,
  optional,
  struct,
  text,
  unsigned,
} from "../../../lib/codec/schema.ts";
import type { StateMachineHost } from "../node-options.ts";

/** Inactivity timeout during a transfer. */
export const stallTimeoutMs = 30_000;
/** Returns the installation timeout. It scales with size, or large snapshots would never finish. */
export function installTimeoutMs(bytes: number): number {
  return 600_000 + (1000 * bytes) / slowestInstallBytesPerSecond;
}
/** The slowest expected snapshot installation: about a tenth of the normal rate. */
const slowestInstallBytesPerSecond = 1024 * 1024;
/** Keep-alive interval and inactivity timeout during installation. */
export const installBeatMs = 1000;
export const installSilenceMs = 10_000;
/** How long both sides retain an interrupted transfer so that it can resume. */
export const keepMs = 60_000;

/** The first frame of a snapshot transfer. */
export const snapshotHeader = struct({
  /** The sender's current term. */
  term: unsigned(),
  index: unsigned(),
  indexTerm: unsigned(),
  /** A random snapshot id. The same id guarantees the same sequence of chunks. */
  id: optional(text),
  /** The state hash, which the receiver verifies. */
  hash: optional(text),
  /** True if the chunks contain raw database files rather than key-value rows. */
  isFiles: appended(boolean),
});
export type SnapshotHeader = Infer<typeof snapshotHeader>;

/** The number and combined CRC of the chunks received over earlier connections. */
export const snapshotResume = struct({ chunks: unsigned(), crc: unsigned() });

/** Marks the end of the chunks. The receiver also uses it as a keep-alive. */
export const end = new Uint8Array(0);
/** The receiver's response after a successful installation. */
export const done = Buffer.from("done");
/**
 * The receiver's response if the raw database files are corrupt or cannot be verified. It asks the
 * sender to resend the snapshot as key-value rows.
 */
export const wantsRows = Buffer.from("rows");

/** The state machine operations that snapshot transfer uses. */
export type SnapshotMachine = Pick<
  StateMachineHost,
  "appliedIndex" | "snapshot" | "install" | "configuration"
>;
