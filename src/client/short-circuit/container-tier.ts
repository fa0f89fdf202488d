/**
 * Reads a tier directory inside another container, through `/proc/PID/root`. This process is root
 * on the host, and both the container and the worker that describes it may be hostile.
 *
 * Invariants
 * 1. Every open checks the directory's trust file (see security/tier-trust.ts), through the same
 *    descriptor from which it reaches the file. A reused process id is therefore harmless.
 * 2. Only the nonce and block files are opened, only for reading, and never through a symbolic link
 *    or a mount below the directory.
 * 3. No directory stays open, so the worker's volumes can be released when it stops.
 */
import { constants, type Stats } from "node:fs";
import { type FileHandle, open } from "node:fs/promises";
import { WeirError } from "../../lib/errors.ts";
import { isTrustedBy, trustFileName, type TrustHistory } from "../../security/tier-trust.ts";

/**
 * The O_PATH flag, which Node does not export. It yields a descriptor without really opening the
 * file, which could block or have side effects for a FIFO or device.
 */
const pathOnly = 0o10000000;
const maxTextBytes = 64 * 1024;

export class ContainerTier {
  readonly #path: string;
  readonly #trust: TrustHistory;
  #trustText = "";

  /** `path` is the tier directory as this process sees it. */
  constructor(path: string, trust: TrustHistory) {
    this.#path = path;
    this.#trust = trust;
  }

  /**
   * Whether the directory's trust file, as last read, matches the CAs that this process now trusts.
   */
  get isTrusted(): boolean {
    return isTrustedBy(this.#trustText, this.#trust);
  }

  /** Reads the directory's nonce, which proves access to the worker. @throws as `openBlockFile` */
  async nonce(): Promise<string> {
    return readAndClose(await this.#open(["nonce"]));
  }

  /**
   * Opens a block file or pack by its base name. The caller must close it.
   * @throws WeirError `PermissionDenied` if the directory or file fails a security check; otherwise
   *   the system error
   */
  openBlockFile(name: string): Promise<FileHandle> {
    return this.#open(["block-files", name]);
  }

  async #open(names: readonly string[]): Promise<FileHandle> {
    const directory = await open(this.#path, pathOnly | constants.O_DIRECTORY);
    try {
      const tier = await directory.stat();
      if ((tier.mode & 0o022) !== 0) throw refused("other users can write to the directory");
      this.#trustText = await readAndClose(await openBelow(directory, [trustFileName], tier));
      if (!this.isTrusted)
        throw refused("its worker uses a different cluster name or different CAs");
      return await openBelow(directory, names, tier);
    } finally {
      await directory.close();
    }
  }
}

/**
 * Opens a regular file one path component at a time. Node has no openat(2), so this uses
 * `/proc/self/fd`.
 */
async function openBelow(
  parent: FileHandle,
  [name, ...rest]: readonly string[],
  tier: Stats,
): Promise<FileHandle> {
  if (name!.includes("/")) throw refused(`"${name}" is not a file name`);
  const entry = await open(`/proc/self/fd/${parent.fd}/${name}`, pathOnly | constants.O_NOFOLLOW);
  try {
    const found = await entry.stat();
    const isOwn = found.dev === tier.dev && found.uid === tier.uid;
    if (isOwn && rest.length > 0 && found.isDirectory()) return await openBelow(entry, rest, tier);
    if (isOwn && rest.length === 0 && found.isFile())
      return await open(`/proc/self/fd/${entry.fd}`);
    throw refused(`"${name}" has an unexpected type, owner or file system`);
  } finally {
    await entry.close();
  }
}

async function readAndClose(file: FileHandle): Promise<string> {
  try {
    const { buffer, bytesRead } = await file.read({ buffer: Buffer.allocUnsafe(maxTextBytes) });
    return buffer.toString("utf8", 0, bytesRead);
  } finally {
    await file.close();
  }
}

function refused(reason: string): WeirError {
  return new WeirError("PermissionDenied", `Cannot read the tier of another container: ${reason}`);
}
