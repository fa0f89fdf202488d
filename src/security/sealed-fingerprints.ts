/**
 * Encrypts the fingerprint of a UFS object for a reader who may read only parts of that object. On
 * S3, a fingerprint is a hash of the content, and would confirm a guess of the other parts. Clients
 * pass it on unchanged, and workers decrypt it.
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

/** Reverses `sealFingerprint`. Returns any other fingerprint unchanged. */
export function openFingerprint(
  keyring: Keyring | undefined,
  { mountId, fingerprint }: ObjectVersion,
): string {
  if (keyring === undefined || !isSealed(fingerprint)) return fingerprint;
  return openWithAny(keyring.known, fingerprint, purposeOf(mountId)) ?? fingerprint;
}
