/** Interprets the flags of open(2). */
import { constants } from "node:fs";

/** open(2) flags of Linux. */
export const flagBits = {
  accessMode: 0o3,
  readOnly: 0,
  writeOnly: 1,
  readWrite: 2,
  /** __FMODE_EXEC. Only execve(2) sets it; open(2) cannot. */
  executes: 0o40,
  exclusive: 0o200,
  truncate: 0o1000,
  append: 0o2000,
};
/** The flags of mkstemp(3) and of Git's lock files. No shell redirection uses both. */
export const temporaryFlags = flagBits.exclusive | flagBits.readWrite;

export function isExecution(flags: number): boolean {
  return (flags & flagBits.executes) !== 0;
}

/** Writers and O_DIRECT readers may bypass the page cache. */
export function sharesPageCache(flags: number): boolean {
  return (flags & (flagBits.accessMode | constants.O_DIRECT)) === flagBits.readOnly;
}
