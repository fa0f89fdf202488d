/** The time that an attempt of a job has spent in I/O. */
import { type Infer, struct, unsigned } from "../../../lib/codec/schema.ts";

export const jobIo = struct({
  /** Before the program started: hashing and providing its inputs, and restoring its checkpoint. */
  inputMs: unsigned(),
  /** The part of the program's duration in which at least one call on a mounted input was waiting. */
  readMs: unsigned(),
  /** After the program ended: storing its outputs. */
  outputMs: unsigned(),
});
export type JobIo = Infer<typeof jobIo>;
