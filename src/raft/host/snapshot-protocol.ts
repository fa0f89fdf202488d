/**
 * What is said on a snapshot's connection. The sender: a header; the receiver: from which chunk to go on; the sender: the
 * chunks, one frame each, whose crc the framing checks, and an empty frame; the receiver: an empty frame now and then
 * while it changes over, and that it has, or that it wants rows in the place of the files which it got.
 */
import {
  appended,
  boolean,
  type Infer,
  optional,
  struct,
  text,
  unsigned,
} from "../../lib/codec/schema.ts";
import type { StateMachineHost } from "./node-options.ts";

/** Longest silence of the other side during a transfer. */
export const stallTimeoutMs = 30_000;
/**
 * Longest time that the receiver may take to change over once it has all of so many bytes. Who gave up a large snapshot after the time
 * of a small one would drop the log behind it, and send the next one in vain as well.
 */
export function installTimeoutMs(bytes: number): number {
  return 600_000 + (1000 * bytes) / slowestInstallBytesPerSecond;
}
/** A tenth of what a processor that is not shared does of rows; of files it does more. */
const slowestInstallBytesPerSecond = 1024 * 1024;
/** How often it says meanwhile that it is there, and how long a silence ends the wait. */
export const installBeatMs = 1000;
export const installSilenceMs = 10_000;
/** How long both sides keep what is needed to go on with a transfer that broke. */
export const keepMs = 60_000;

/** Who the state machine's snapshot is from, and what it stands for. */
export const snapshotHeader = struct({
  /** Of the sender. */
  term: unsigned(),
  index: unsigned(),
  indexTerm: unsigned(),
  /** Random name of this very snapshot: with the same one, the same chunks come in the same order. */
  id: optional(text),
  /** Of the state, as its machine sums it: what arrives has to come to the same. */
  hash: optional(text),
  /** See `SnapshotMeta`. */
  isFiles: appended(boolean),
});
export type SnapshotHeader = Infer<typeof snapshotHeader>;

/** What the receiver has already, from an earlier connection: so many chunks, with this crc over all of them. */
export const snapshotResume = struct({ chunks: unsigned(), crc: unsigned() });

/** Behind the last chunk; from the receiver, a sign of life while it installs. */
export const end = new Uint8Array(0);
/** The receiver's last word. */
export const done = Buffer.from("done");
/** In its place, to files that are damaged or cannot be checked: the same ones again would be of no use. */
export const wantsRows = Buffer.from("rows");

/** What snapshots need of a state machine. */
export type SnapshotMachine = Pick<
  StateMachineHost,
  "appliedIndex" | "snapshot" | "install" | "configuration"
>;
