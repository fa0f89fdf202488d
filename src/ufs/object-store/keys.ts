/**
 * Encodes paths, file types and attributes as object keys and metadata. See names.ts for escaping.
 *
 * A file is an object. A directory is a key prefix; the empty marker object `path/` holds its
 * attributes and lets it exist while empty. A symbolic link is an object of `linkBytes` with its
 * target in the metadata `weir-symlink`. Attributes are in `weir-mode`, `weir-uid`, `weir-gid` and
 * `weir-mtime`. Listings omit metadata, so their entries are marked `attributesPending`.
 */
import { idOf } from "../../lib/default-rights.ts";
import { WeirError } from "../../lib/errors.ts";
import { notesDirectory, rootMarkerKey } from "../../lib/reserved-names.ts";
import { encodeTarget, maxKeyBytes, maxTargetBytes } from "../../lib/s3-limits.ts";
import { latin1Of, percentDecoded, replacedName } from "../paths.ts";
import { plainModeOf } from "../permissions.ts";
import type { StoredTime, UfsAttributes } from "../types.ts";
import type { UfsStat, UfsTimestamp } from "../entries.ts";

export const mtimeName = "weir-mtime";

/**
 * Size of every object that represents a symbolic link. A listing finds links by sending HEAD
 * requests only for objects of this unusual size.
 */
export const linkBytes = 1777;

/** Checks S3's key length limit. @throws WeirError `NameTooLong` beyond 1,024 bytes */
export function requireKeyLength(key: string, operation: string): void {
  if (Buffer.byteLength(key) <= maxKeyBytes) return;
  throw new WeirError("NameTooLong", `${operation}: its key is longer than ${maxKeyBytes} bytes`);
}

/** Returns the hidden key of an object's previous version, or undefined if it is too long. */
export function replacedKey(key: string): string | undefined {
  const at = key.lastIndexOf("/") + 1;
  const replaced = key.slice(0, at) + replacedName(latin1Of(key.slice(at)));
  return Buffer.byteLength(replaced) > maxKeyBytes ? undefined : replaced;
}

/**
 * Returns the key of the hidden object that records the earlier fingerprints of `key` (see
 * previous-fingerprints.ts). These are stored under a separate prefix, so they neither slow down
 * listings nor make a deleted directory appear to exist. Returns undefined for a directory marker
 * or if the key would be too long.
 */
export function noteKey(root: string, key: string): string | undefined {
  const note = `${below(root)}${notesDirectory}/${key.slice(below(root).length)}`;
  return key.endsWith("/") || Buffer.byteLength(note) >= maxKeyBytes ? undefined : note;
}

/** Returns the prefix of the objects under a directory key; "" for the whole bucket. */
export function below(key: string): string {
  return key === "" ? "" : `${key}/`;
}

/** Returns the key of the object that stores a directory's attributes. */
export function markerKey(key: string): string {
  return key === "" ? rootMarkerKey : below(key);
}

/** The entry names in one page of an S3 listing, as they appear in the keys, in latin1. */
export interface ListedParts {
  /** The last key or prefix returned, relative to the directory. */
  readonly lastKey: string;
  readonly parts: readonly string[];
  /** The names in `parts` that are known to be directories. */
  readonly directories: ReadonlySet<string>;
}

/**
 * Returns names that may be directories missing from this page because of S3's sort order. By name,
 * `a` comes before `a-b`, but S3 sorts the directory as `a/`, after `a-b`, and may put it on a
 * later page. Only the page's last name and its prefixes can be affected. Names are latin1; `after`
 * is exclusive.
 */
export function possiblyHidden(page: ListedParts, after: string): string[] {
  const greatest = page.parts.reduce((a, b) => (a > b ? a : b), "");
  const hidden: string[] = [];
  for (let length = 1; length <= greatest.length; length++) {
    const candidate = greatest.slice(0, length);
    if (greatest.charAt(length) >= "/" || candidate <= after) continue;
    if (`${candidate}/` > page.lastKey && !page.directories.has(candidate)) hidden.push(candidate);
  }
  return hidden;
}

/**
 * Returns the part of a mode that is stored. Anyone with write access can forge metadata, so a file
 * has no set-id bits. On a directory, setgid only selects the group of new entries.
 */
export function storableMode(mode: number, kind: UfsStat["kind"]): number {
  return mode & (kind === "directory" ? 0o3777 : 0o1777);
}

/** Encodes attributes as the metadata of a file's object or a directory's marker. */
export function toMetadata(
  attributes: UfsAttributes,
  kind: UfsStat["kind"] = "file",
): Record<string, string> {
  const metadata: Record<string, string> = {};
  const mode = plainModeOf(attributes);
  if (mode !== undefined) metadata["weir-mode"] = storableMode(mode, kind).toString(8);
  if (attributes.uid !== undefined) metadata["weir-uid"] = String(attributes.uid);
  if (attributes.gid !== undefined) metadata["weir-gid"] = String(attributes.gid);
  const { mtime } = attributes;
  if (mtime !== undefined) metadata[mtimeName] = encodeTime({ ...attributes, mtime });
  return metadata;
}

/** Decodes attributes from object metadata, ignoring invalid values. */
export function fromMetadata(
  metadata: Readonly<Record<string, string>>,
  kind: UfsStat["kind"] = "file",
): UfsAttributes {
  const mode = /^[0-7]{1,7}$/.exec(metadata["weir-mode"] ?? "");
  return {
    mode: mode === null ? undefined : storableMode(Number.parseInt(mode[0], 8), kind),
    uid: idOf(metadata["weir-uid"]),
    gid: idOf(metadata["weir-gid"]),
    ...decodeTime(metadata[mtimeName] ?? ""),
  };
}

/** A time that was only the bucket's has no fraction, unlike any mtime that was set. */
function encodeTime({ mtime: { sec, nsec }, isCopiedTime }: StoredTime): string {
  return isCopiedTime && nsec === 0 ? `${sec}` : `${sec}.${String(nsec).padStart(9, "0")}`;
}

/** Returns undefined if the text is invalid. */
function decodeTime(text: string): StoredTime | undefined {
  const [, sec, nsec] = /^(-?\d{1,15})(?:\.(\d{9}))?$/.exec(text) ?? [];
  if (sec === undefined) return undefined;
  const mtime = { sec: Number(sec), nsec: Number(nsec ?? 0) };
  return nsec === undefined ? { mtime, isCopiedTime: true } : { mtime };
}

/** Encodes a link's target as metadata (printable ASCII). @throws WeirError `NameTooLong` */
export function linkMetadata(target: string, operation: string): Record<string, string> {
  const encoded = encodeTarget(target);
  if (encoded.length > maxTargetBytes) {
    throw new WeirError("NameTooLong", `${operation}: the target is too long for S3 metadata`);
  }
  return { "weir-symlink": encoded };
}

/** Returns the content of a link's object. It names the target, so that the etag depends on it. */
export function linkContent(metadata: Readonly<Record<string, string>>): Buffer {
  return Buffer.from(`Weir symbolic link to ${metadata["weir-symlink"]}\n`.padEnd(linkBytes));
}

/** Returns the link's target in latin1, or undefined if the object is not a link. */
export function targetOf(metadata: Readonly<Record<string, string>>): string | undefined {
  const encoded = metadata["weir-symlink"];
  return encoded && percentDecoded(encoded);
}

export function timestampOf(date: Date | undefined): UfsTimestamp {
  const ms = date?.getTime() ?? 0;
  const sec = Math.floor(ms / 1000);
  return { sec, nsec: (ms - sec * 1000) * 1_000_000 };
}

/** Compares keys in S3 order, by UTF-8 bytes. */
export function compareKeys(a: string, b: string): number {
  return Buffer.compare(Buffer.from(a), Buffer.from(b));
}
