/** Tolerates a file system that refuses Weir's hidden entries, which a delete can do without. */
import { hasCode, WeirError } from "../../lib/errors.ts";

/**
 * Errors of rename(2) and link(2) which mean that a deleted file cannot be kept in the hidden
 * directory for clients that have it open.
 */
const cannotRetainCodes = new Set([
  "EACCES",
  "EPERM",
  "EROFS",
  "EXDEV",
  "EMLINK",
  "ENOTSUP",
  "EOPNOTSUPP",
]);

/**
 * Runs a step of keeping a deleted file, and returns false if it is refused. On a full disk,
 * the hidden name may need a block that only this delete can free. So only a file that is known to
 * have readers (`must`) waits for space.
 */
export async function tryIfPermitted(
  change: () => Promise<void>,
  { must = false } = {},
): Promise<boolean> {
  try {
    await change();
    return true;
  } catch (thrown) {
    if (cannotRetainCodes.has(systemCode(thrown) ?? "")) return false;
    if (hasCode(thrown, "PermissionDenied")) return false;
    if (!must && ["ENOSPC", "EDQUOT"].includes(systemCode(thrown) ?? "")) return false;
    throw thrown;
  }
}

export function systemCode(thrown: unknown): string | undefined {
  if (thrown instanceof WeirError) return systemCode(thrown.cause);
  return (thrown as NodeJS.ErrnoException | undefined)?.code;
}
