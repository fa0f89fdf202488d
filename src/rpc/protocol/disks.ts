/** The disks of local mounts, which masters remember and workers check (ufs/local/disks.ts). */
import { type Infer, list, name, optional, struct, text } from "../../lib/codec/schema.ts";

const identity = struct({ inode: text, birthNs: optional(text) });

/** The schema of a list of `LocalDisk` (ufs/types.ts). */
export const localDisks = list(
  struct({
    uri: text,
    path: name,
    type: text,
    mountPoint: text,
    directory: identity,
    mounted: identity,
  }),
);
export type LocalDisks = Infer<typeof localDisks>;
