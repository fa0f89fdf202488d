/** Errors of the disk itself, as against those of a file or a process: what a retry on the same disk does not cure. */
import { hasCode, toWeirError } from "../../lib/errors.ts";

const ofTheDisk: ReadonlySet<unknown> = new Set([
  "EIO",
  "ENXIO",
  "ENODEV",
  "EREMOTEIO",
  // A file system that has found damage in itself, and one that was remounted read-only for it.
  "EUCLEAN",
  "EBADMSG",
  "EROFS",
]);

/** Whether `thrown`, or what it was caused by, is what the system says of a disk that fails. */
export function isDiskError(thrown: unknown): boolean {
  for (let error = thrown; error instanceof Error; error = error.cause) {
    if (ofTheDisk.has((error as NodeJS.ErrnoException).code)) return true;
  }
  return false;
}

/** Whether a file system took no more. */
export function isFullDisk(error: unknown): boolean {
  return toWeirError(error, "Cannot write").code === "NoSpace";
}

/** Whether a disk hangs, or did: that says nothing of what lies there. */
export function isHang(error: unknown): boolean {
  return hasCode(error, "Unavailable");
}

/** Whether the process lacks something for now, as descriptors: that says nothing of the disk, nor of what lies there. */
export function isLack(error: unknown): boolean {
  const { code = "" } = error as NodeJS.ErrnoException;
  return ["EMFILE", "ENFILE", "ENOMEM", "EAGAIN"].includes(code);
}
