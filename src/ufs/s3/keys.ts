/**
 * How paths, kinds and attributes are said in a bucket.
 *
 * A file is the object of its path. A directory is the prefix of objects below it; the empty object `path/` keeps an
 * empty directory and its attributes. A symbolic link is an object of `linkBytes` with its target in the metadata
 * `weir-symlink`. Mode, owner and mtime are in `weir-mode`, `weir-uid`, `weir-gid`, `weir-mtime`: HEAD shows them, a
 * listing does not, so listed entries are marked `attributesPending`.
 *
 * How the parts of keys are shown that are no names: names.ts.
 */
import { WeirError } from "../../lib/errors.ts";
import { encodeTarget, maxKeyBytes, maxTargetBytes } from "../../lib/s3-limits.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { replacedName } from "../paths.ts";
import type { UfsAttributes, UfsTimestamp } from "../types.ts";

export const defaultFileMode = 0o644;
export const defaultDirectoryMode = 0o755;

/** Links are padded to this unusual size, so that a listing need not ask about other objects. */
export const linkBytes = 1777;

/** The key of a part below the key of a directory, "" being the whole bucket. */
export function keyBelow(directory: string, part: string): string {
  return directory === "" ? part : `${directory}/${part}`;
}

/** Refuses what no store takes. @throws WeirError `NameTooLong` beyond 1,024 bytes */
export function needKeyLength(key: string, operation: string): void {
  if (Buffer.byteLength(key) <= maxKeyBytes) return;
  throw new WeirError("NameTooLong", `${operation}: its key is longer than ${maxKeyBytes} bytes`);
}

/** Where the object that a write of the key replaced is kept, hidden; undefined where its key would be too long. */
export function replacedKey(key: string): string | undefined {
  const at = key.lastIndexOf("/") + 1;
  const replaced = key.slice(0, at) + replacedName(nameOfText(key.slice(at)));
  return Buffer.byteLength(replaced) > maxKeyBytes ? undefined : replaced;
}

/**
 * Where the note on the object of a key lies (previous-fingerprints.ts): under its path in a hidden directory of the mount's `root`, so that
 * notes neither slow down listings nor keep directories from going. Undefined where its key would be too long, and for the key of a
 * directory's marker.
 */
export function noteKey(root: string, key: string): string | undefined {
  const note = `${below(root)}${temporaryPrefix}former/${key.slice(below(root).length)}`;
  return key.endsWith("/") || Buffer.byteLength(note) >= maxKeyBytes ? undefined : note;
}

/** The prefix of what lies below a key; "" for the whole bucket. */
export function below(key: string): string {
  return key === "" ? "" : `${key}/`;
}

/** A name from a listing: latin1, one character per byte. */
export function nameOfText(text: string): string {
  return Buffer.from(text, "utf8").toString("latin1");
}

/** A key from a listing with `EncodingType: "url"`; both `+` and `%20` are used for a space. */
export function decodeListed(encoded: string): string {
  return decodeURIComponent(encoded.replaceAll("+", " "));
}

/** The value of x-amz-copy-source. */
export function copySource(bucket: string, key: string): string {
  return `${bucket}/${key.split("/").map(encodeURIComponent).join("/")}`;
}

/** What a page of a listing shows, in latin1. */
export interface ListedParts {
  /** The last key or prefix that the store has shown, below the directory. */
  readonly lastKey: string;
  readonly parts: readonly string[];
  /** Those of them that are known to be directories. */
  readonly directories: ReadonlySet<string>;
}

/**
 * Directories that may exist among the parts of an incomplete listing and were not shown yet: a store sorts the directory
 * `a` as `a/`, behind `a-b`, whereas the name `a` sorts before. Only the greatest part and its prefixes can be hidden so.
 * All in UTF-8 as latin1; `after` is the exclusive start.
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

/** Attributes as the metadata of an object. */
export function toMetadata(attributes: UfsAttributes): Record<string, string> {
  const metadata: Record<string, string> = {};
  if (attributes.mode !== undefined) metadata["weir-mode"] = attributes.mode.toString(8);
  if (attributes.uid !== undefined) metadata["weir-uid"] = String(attributes.uid);
  if (attributes.gid !== undefined) metadata["weir-gid"] = String(attributes.gid);
  if (attributes.mtime !== undefined) {
    const { sec, nsec } = attributes.mtime;
    metadata["weir-mtime"] = `${sec}.${String(nsec).padStart(9, "0")}`;
  }
  return metadata;
}

/** Attributes from the metadata of an object, as far as it has them and they make sense. */
export function fromMetadata(metadata: Readonly<Record<string, string>>): UfsAttributes {
  const mode = /^[0-7]{1,7}$/.exec(metadata["weir-mode"] ?? "");
  const mtime = /^(-?\d{1,15})\.(\d{9})$/.exec(metadata["weir-mtime"] ?? "");
  return {
    // Anyone who can write to the bucket can claim any mode: no setuid, setgid or file type.
    mode: mode === null ? undefined : Number.parseInt(mode[0], 8) & 0o1777,
    uid: idOf(metadata["weir-uid"]),
    gid: idOf(metadata["weir-gid"]),
    mtime: mtime === null ? undefined : { sec: Number(mtime[1]), nsec: Number(mtime[2]) },
  };
}

function idOf(text: string | undefined): number | undefined {
  return /^\d{1,10}$/.test(text ?? "") && Number(text) < 2 ** 32 - 1 ? Number(text) : undefined;
}

/**
 * A link's target as metadata, which takes printable ASCII only.
 * @throws WeirError `NameTooLong`
 */
export function linkMetadata(target: string, operation: string): Record<string, string> {
  const encoded = encodeTarget(target);
  if (encoded.length > maxTargetBytes) {
    throw new WeirError("NameTooLong", `${operation}: the target is too long to be kept in S3`);
  }
  return { "weir-symlink": encoded };
}

/** Returns the content of a link's object. It names the target, so that the etag depends on it. */
export function linkContent(metadata: Readonly<Record<string, string>>): Buffer {
  return Buffer.from(`Weir symbolic link to ${metadata["weir-symlink"]}\n`.padEnd(linkBytes));
}

/** The target, latin1, if the metadata is that of a link. */
export function targetOf(metadata: Readonly<Record<string, string>>): string | undefined {
  return metadata["weir-symlink"]?.replace(/%([0-9a-f]{2})/g, (_, hex: string) =>
    String.fromCharCode(Number.parseInt(hex, 16)),
  );
}

export function timestampOf(date: Date | undefined): UfsTimestamp {
  const ms = date?.getTime() ?? 0;
  const sec = Math.floor(ms / 1000);
  return { sec, nsec: (ms - sec * 1000) * 1_000_000 };
}
