/**
 * Gives `cp -a` the stored mode of a data set's entry, for which `stat` shows a default.
 *
 * Asking the UFS at each `stat` or open would double the requests of a training run. But only a copy
 * lists the extended attributes of an entry that it has opened, and it then transfers the mode as an
 * ACL. That process alone is shown an ACL with the stored mode.
 *
 * The kernel caches the ACL for all callers, and enforces it against the owner that `stat` shows. If it
 * denies somebody, the kernel fetches the attributes and the ACL again, and that caller gets none.
 */
import { lru } from "../../lib/collections/lru.ts";
import { type InodeId, isDataSetId } from "../../lib/ids.ts";
import { aclOfMode, encodeAcl } from "../../rpc/inode-rules/acl.ts";
import type { PosixOperations } from "../operations.ts";
import type { Header } from "./protocol/requests.ts";

const maxProcesses = 1024;
const maxDirectories = 4096;

export interface CopiedModesOptions {
  readonly isOpen: (file: InodeId) => boolean;
  /** Makes the kernel forget the ACL that it has cached, or that there is none. */
  readonly invalidate: (node: { inode: InodeId; generation: number }) => Promise<void>;
}

export class CopiedModes {
  readonly #options: CopiedModesOptions;
  /** The entry that each process is copying. */
  readonly #copies = lru<number, { inode: InodeId; isFile: boolean; mode: number }>(maxProcesses);
  /** The last process that opened each directory. `cp` has closed it by the time it copies the mode. */
  readonly #readers = lru<InodeId, number>(maxDirectories);

  constructor(options: CopiedModesOptions) {
    this.#options = options;
  }

  onOpenDirectory({ node, pid }: Header): void {
    if (isDataSetId(node)) this.#readers.set(node, pid);
  }

  /** Handles a listing of extended attributes. Returns whether it must name an ACL. */
  async onList({ node: inode, generation, pid }: Header, files: PosixOperations["files"]) {
    if (!isDataSetId(inode)) return false;
    const shown = await files.getStatus(inode);
    const isFile = shown.kind === "file";
    // `ls -l` lists the attributes too, but opens nothing.
    const isCopied = isFile
      ? this.#options.isOpen(inode)
      : shown.kind === "directory" && (this.#readers.get(inode) === pid || this.#copies.has(pid));
    if (!isCopied) return false;
    const { status } = await files.storedOf(shown);
    let mode = status.mode & 0o777;
    // The copy gets the group that `stat` shows, which must not gain the rights of the stored one.
    if (status.gid !== shown.gid) mode &= 0o707 | ((mode & 0o7) << 3);
    if (mode === (shown.mode & 0o777)) return false;
    this.#copies.set(pid, { inode, isFile, mode });
    await this.#options.invalidate({ inode, generation });
    return true;
  }

  /** Returns the access ACL of an entry, if the caller is copying it. */
  aclFor({ node, pid }: Header): Uint8Array | undefined {
    const copy = this.#copies.get(pid);
    if (copy?.inode !== node || (copy.isFile && !this.#options.isOpen(node))) return undefined;
    return encodeAcl(aclOfMode(copy.mode));
  }
}
