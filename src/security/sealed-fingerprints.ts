/**
 * Encrypts the fingerprint of a UFS object for a reader who may read only parts of that object. On
 * S3, a fingerprint is a hash of the content, and would confirm a guess of the other parts. Clients
 * pass it on unchanged, and workers decrypt it. The same goes for a path that the reader must not learn.
 */
import { isSealed, openWithAny, sealText } from "../lib/encrypted-text.ts";
import type { InodeId, MountId, WriteId } from "../lib/ids.ts";
import type { Keyring } from "./keyring.ts";

interface ObjectVersion {
  readonly mountId: MountId;
  readonly fingerprint: string;
}

/** Names the mount, because a UFS chooses its fingerprints and receives them back decrypted. */
const purposeOf = (mountId: MountId) => `fingerprint in mount ${mountId}`;

/** The result is stable for one block file, and differs from that of others with equal content. */
export function sealFingerprint(
  { current }: Keyring,
  inode: InodeId,
  { mountId, fingerprint, writeId }: ObjectVersion & { readonly writeId: WriteId },
): string {
  return sealText(current, fingerprint, purposeOf(mountId), `${inode}.${writeId}`);
}

/** Names the version, or a user could give the result to another file as its name. */
const pathPurposeOf = ({ mountId, fingerprint }: ObjectVersion) =>
  `path of ${fingerprint} in mount ${mountId}`;

/** The result is stable for one path and version. `object` has the plain fingerprint. */
export function sealPath({ current }: Keyring, object: ObjectVersion & { path: string }): string {
  return sealText(current, object.path, pathPurposeOf(object), "");
}

/** Reverses `sealPath`. Returns any other path unchanged. */
export function openPath(
  keyring: Keyring | undefined,
  object: ObjectVersion & { path: string },
): string {
  if (keyring === undefined || !isSealed(object.path)) return object.path;
  return openWithAny(keyring.known, object.path, pathPurposeOf(object)) ?? object.path;
}

/** Reverses `sealFingerprint`. Returns any other fingerprint unchanged. */
export function openFingerprint(
  keyring: Keyring | undefined,
  { mountId, fingerprint }: ObjectVersion,
): string {
  if (keyring === undefined || !isSealed(fingerprint)) return fingerprint;
  return openWithAny(keyring.known, fingerprint, purposeOf(mountId)) ?? fingerprint;
}
