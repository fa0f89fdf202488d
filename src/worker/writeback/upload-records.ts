/**
 * Remembers this worker's latest uploads to a local UFS. If an election loses a result, the masters know only
 * the upload's size and mtime, which an outside rewrite can keep. The next change of the file comes to this
 * worker (master/writeback/attempts/ctime-relay.ts), which can compare the ctime and the checksum.
 */
import { type Lru, lru } from "../../lib/collections/lru.ts";
import { hasGivenTime } from "../../rpc/inode-rules/object-versions.ts";
import type { BaseVersion, ObjectVersion } from "../../rpc/protocol/conflicts.ts";
import type { UfsAction } from "../../rpc/protocol/worker/ufs-actions.ts";
import type { UfsStat } from "../../ufs/entries.ts";
import { changeSecondsOf, contentPart } from "../../ufs/local/stat.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";

type Uploaded = Pick<ObjectVersion, "fingerprint" | "checksum">;

/** More than a worker has in flight. */
const maxRecords = 10_000;
const records = new WeakMap<UnderFileSystem, Lru<string, Uploaded>>();

function keyOf(path: string, { size, mtime, version }: BaseVersion["uploads"][number]): string {
  return `${version}-${size}-${mtime.sec}.${mtime.nsec}/${path}`;
}

export function recordUpload(
  ufs: UnderFileSystem,
  { path, mtime, layout }: Extract<UfsAction, { kind: "persist" }>,
  uploaded: Uploaded,
): void {
  if (changeSecondsOf(uploaded.fingerprint) === undefined) return;
  const { size, version } = layout.status;
  const known = records.get(ufs) ?? lru<string, Uploaded>(maxRecords);
  records.set(ufs, known);
  known.set(keyOf(path, { size, mtime, version }), uploaded);
}

/** Returns the unconfirmed upload that `seen` resembles, if this worker has made it and can tell them apart. */
export function recordedUploadOf(
  ufs: UnderFileSystem,
  base: BaseVersion | undefined,
  seen: UfsStat & { readonly path: string },
): Uploaded | undefined {
  const alike = (base?.uploads ?? [])
    .filter(({ size, mtime }) => size === seen.size && hasGivenTime(mtime, seen))
    .map((each) => records.get(ufs)?.get(keyOf(seen.path, each)));
  const latest = alike.at(-1);
  if (latest === undefined || alike.includes(undefined)) return undefined;
  const content = contentPart(seen.fingerprint);
  if (contentPart(latest.fingerprint) === content) return latest;
  // Another inode may be from another worker's attempt, so only its bytes count. No record explains ctime 0.
  const isBase = contentPart(base!.object?.fingerprint ?? "") === content;
  if (isBase || latest.checksum === undefined || content === seen.fingerprint) return undefined;
  return { fingerprint: `${content}-0`, checksum: latest.checksum };
}
