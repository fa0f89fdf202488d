/** Wire types that describe a mount and its layers. */
import { fieldSince } from "../../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  struct,
  text,
  textMap,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { mountId, workerId } from "../ids.ts";

/** Mount option for the maximum age of cached UFS metadata, in milliseconds; -1 is unlimited. */
export const syncIntervalOption = "syncIntervalMs";

/** One UFS of a union mount. */
export const mountLayer = struct({
  name: text,
  uri: text,
  readOnly: boolean,
  options: textMap,
});
export type MountLayer = Infer<typeof mountLayer>;

/** A mount as clients see it: credentials never leave the masters and workers. */
export const mountInfo = struct({
  id: mountId,
  path: name,
  /** `file:///dir`, `s3://bucket/prefix`, `https://host/path`. */
  uri: text,
  readOnly: boolean,
  /** Options without credentials. */
  options: textMap,
  /** If false, only the mount's owner and the superuser have access. */
  shared: appended(boolean),
  /** Number of pending write-back operations. */
  pendingOps: appended(unsigned()),
  /** Workers that cannot reach the UFS, with the duration and the last error. */
  unhealthy: appended(
    list(
      struct({
        worker: workerId,
        forMs: unsigned(),
        reason: text,
        /** Set if only this layer of a union mount is affected. */
        layer: appended(text),
      }),
    ),
  ),
  /** Layers of a union mount in priority order, without credentials. */
  layers: appended(list(mountLayer)),
  /** Name of the layer that receives writes. */
  writeLayer: appended(text),
  /** Whether the mount is a data set, which only an explicit sync changes. */
  immutable: appended(boolean),
  /** For a mounted generation: the path of its data set, and its number. */
  generationOf: appended(struct({ path: name, number: unsigned() })),
  /** Requests to its UFS have just waited for its rate limits. Only the leader knows. */
  isThrottled: fieldSince(18, boolean),
});
export type MountInfo = Infer<typeof mountInfo>;
