/** Creates files and directories that other local users cannot read. */
import { chmodSync, lstatSync, mkdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { WeirError } from "../errors.ts";

/**
 * Returns whether a key file is closed to other users. As in PostgreSQL, root may share a key with
 * a group for reading, which is how Kubernetes gives a Secret to a pod that does not run as root.
 */
export function isPrivate({ uid, mode }: { readonly uid: number; readonly mode: number }): boolean {
  return (mode & (uid === 0 ? 0o037 : 0o077)) === 0;
}

/** Atomically creates or replaces a file. By default only its owner can read it. */
export function replaceFile(path: string, text: string, mode = 0o600): void {
  const draft = `${path}.new`;
  // Never reuse an existing temporary file. It could be a symbolic link, or another user could have
  // it open and read the new content.
  rmSync(draft, { force: true });
  writeFileSync(draft, text, { mode, flag: "wx", flush: true });
  if (mode !== 0o600) chmodSync(draft, mode);
  renameSync(draft, path);
}

/**
 * Creates a directory if needed, and makes it accessible only to its owner.
 * @throws WeirError `PermissionDenied` if another user owns it, which can happen in a
 *   world-writable parent such as /dev/shm
 */
export function makePrivateDirectory(path: string): void {
  mkdirSync(path, { recursive: true, mode: 0o700 });
  const { uid } = lstatSync(path);
  if (uid !== process.geteuid?.()) {
    throw new WeirError(
      "PermissionDenied",
      `Cannot use "${path}": it belongs to uid ${uid}. Hint: run as that user, or change its owner`,
    );
  }
  chmodSync(path, 0o700);
}
