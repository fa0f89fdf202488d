/** Classifies I/O errors, to distinguish a failing disk from a file or process problem. */
import { hasCode, toWeirError } from "../../lib/errors.ts";

const diskErrorCodes: ReadonlySet<unknown> = new Set([
  "EIO",
  "ENXIO",
  "ENODEV",
  "EREMOTEIO",
  // File system corruption, and the read-only remount that follows it.
  "EUCLEAN",
  "EBADMSG",
  "EROFS",
]);

/** Whether `thrown` or any of its causes has an errno that indicates a failing disk. */
export function isDiskError(thrown: unknown): boolean {
  for (let error = thrown; error instanceof Error; error = error.cause) {
    if (diskErrorCodes.has((error as NodeJS.ErrnoException).code)) return true;
  }
  return false;
}

export function isFullDisk(error: unknown): boolean {
  return toWeirError(error, "Cannot write").code === "NoSpace";
}

/** Whether the error comes from a hung disk. The data may still be intact. */
export function isHang(error: unknown): boolean {
  return hasCode(error, "Unavailable");
}

/** Whether the process temporarily ran out of a resource, such as file descriptors. */
export function isResourceExhaustion(error: unknown): boolean {
  const { code = "" } = error as NodeJS.ErrnoException;
  return ["EMFILE", "ENFILE", "ENOMEM", "EAGAIN"].includes(code);
}
