/**
 * Encrypts the fingerprints in the index of a bucket. Every user of a shared data set reads that index,
 * and a listing does not tell which objects are private. An ETag is often the MD5 of the content, from
 * which a short secret can be guessed.
 *
 *     sealed fingerprint   [32 hex digits]  CR  proof (8 characters)  rest in base64url  ["version id]
 *
 * The key stream depends on the object's block file, whose id is a keyed hash of the plain fingerprint,
 * so no stream serves two fingerprints. A leading MD5 stays hex digits, which a page stores as bytes.
 *
 * A client passes a sealed fingerprint on as any other. It cannot prove an id by the digest of the
 * plain one (object-ids.ts), so the row carries a MAC that ties the sealed one to the block file.
 */
import { hash } from "node:crypto";
import type { InodeId, MountId, WriteId } from "../lib/ids.ts";
import { pinFingerprint, unpinFingerprint } from "../lib/pinned-fingerprints.ts";

interface BlockFile {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

/** No header of a response, and so no fingerprint of a UFS, contains a line break. */
const sealed = /^([\da-f]{32})?\r([\w-]{8})([\w-]*)(".*)?$/s;
const md5 = /^[\da-f]{32}/;
const md5Bytes = 16;
const proofLength = 8;

/** Returns the key of one data set's fingerprints. It reveals nothing of the cluster's `hiddenKey`. */
export function rowKeyOf(hiddenKey: string, dataSet: MountId): string {
  return hash("sha256", `weir-row-key ${hiddenKey} ${dataSet}`, "base64url").slice(0, 22);
}

/** @param prove Returns the `rowProof` of the sealed fingerprint, which it gets without that. */
export function sealRow(
  rowKey: string,
  { blockFile, fingerprint: pinned }: { blockFile: BlockFile; fingerprint: string },
  prove: (unproven: string) => string,
): string {
  const { fingerprint, versionId } = unpinFingerprint(pinned);
  const digits = md5.exec(fingerprint)?.[0] ?? "";
  const bytes = [Buffer.from(digits, "hex"), Buffer.from(fingerprint.slice(digits.length))];
  const hidden = withKeyStream(rowKey, blockFile, Buffer.concat(bytes));
  const start = `${hidden.toString("hex", 0, digits.length / 2)}\r`;
  const rest = hidden.toString("base64url", digits.length / 2);
  const end = versionId === undefined ? rest : pinFingerprint(rest, versionId);
  return start + prove(start + end) + end;
}

/** Reverses `sealRow`. Returns any other fingerprint unchanged. */
export function unsealRow(rowKey: string, blockFile: BlockFile, fingerprint: string): string {
  const [found, digits = "", , rest = "", version = ""] = sealed.exec(fingerprint) ?? [];
  if (found === undefined) return fingerprint;
  const bytes = Buffer.concat([Buffer.from(digits, "hex"), Buffer.from(rest, "base64url")]);
  const [plain, at] = [withKeyStream(rowKey, blockFile, bytes), digits ? md5Bytes : 0];
  return plain.toString("hex", 0, at) + plain.toString("utf8", at) + version;
}

/** Divides a sealed fingerprint into its proof and all the rest. Returns undefined for any other. */
export function splitSealed(fingerprint: string): { proof: string; unproven: string } | undefined {
  const [, digits = "", proof, rest = "", version = ""] = sealed.exec(fingerprint) ?? [];
  return proof === undefined ? undefined : { proof, unproven: `${digits}\r${rest}${version}` };
}

/** Returns 48 bits, of which a forger can try one value per request. `ufs` is a `locationDigest`. */
export function rowProof(
  hiddenKey: string,
  dataSet: MountId,
  { inode, writeId, size, ufs }: BlockFile & { readonly size: number; readonly ufs: string },
): string {
  const text = `weir-row-proof ${hiddenKey} ${dataSet} ${inode} ${writeId} ${size} ${ufs}`;
  return hash("sha256", text, "base64url").slice(0, proofLength);
}

function withKeyStream(rowKey: string, { inode, writeId }: BlockFile, bytes: Buffer): Buffer {
  const options = { outputLength: bytes.length, outputEncoding: "buffer" } as const;
  const stream = hash("shake256", `${rowKey} ${inode} ${writeId}`, options);
  for (let i = 0; i < bytes.length; i++) bytes[i]! ^= stream[i]!;
  return bytes;
}
